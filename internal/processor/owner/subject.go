package owner

import (
	"context"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// subject is what a handler is called for: a record, a window or a timer.
type subject interface {
	// String names the subject for people. No two pending subjects have the same name.
	String() string
	// remove takes it out of the state, whether it is then handled or set aside.
	remove(c *Call)
	handle(ctx context.Context, c *Call) error
	// origin names it among all subjects that the processor ever handles, in all installations, or returns "" if it cannot. The name
	// is the same after a restore. Call it once, when the handler has succeeded.
	origin(l *loop) string
	// content and place make up its copy in the topic of dead letters or of late records.
	content() stream.Record
	place() []stream.Header
}

// maxReason is how many bytes of an error's text a copy has.
const maxReason = 1024

// addCopy adds a copy of a subject to the output. If the topic has refused it, the copy only says where the subject was.
func (c *Call) addCopy(topic string, s subject, reason string, omitsContent bool) {
	copied := stream.Record{Topic: topic, Value: []byte{}}
	if omitsContent {
		copied.Headers = []stream.Header{errorHeader("omitted", "true")}
	} else {
		content := s.content()
		copied.Key, copied.Value = content.Key, content.Value
		for _, h := range content.Headers {
			if !strings.HasPrefix(h.Key, kafka.ErrorHeaders) { // of an earlier copy
				copied.Headers = append(copied.Headers, h)
			}
		}
	}
	reason = strings.ToValidUTF8(reason[:min(len(reason), maxReason)], "")
	copied.Headers = append(copied.Headers, s.place()...)
	copied.Headers = append(copied.Headers, errorHeader("group", c.term.host.Config.Name), errorHeader("message", reason))
	c.addOutput(copied, true)
	c.hasCopy = !omitsContent
}

func errorHeader(name, value string) stream.Header {
	return stream.Header{Key: kafka.ErrorHeaders + name, Value: []byte(value)}
}
