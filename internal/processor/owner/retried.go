package owner

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

// forwardedHeader is cluster.HeaderForwarded, whose value is SOURCE:OFFSET.
const forwardedHeader = "runnel.forwarded"

// HeadersForHandler returns a record's headers without a derived token, since a handler may copy them to several records.
//
// A forwarded record that has come back from this processor's dead letters gets a source of its own. Its source has had higher offsets
// since, so a handler would drop it as a repeat. Other readers of the topic have counted the original, and rightly drop it.
func (c *Call) HeadersForHandler(headers []stream.Header) []stream.Header {
	headers = identity.HideDerivedToken(headers)
	if len(headers) < 3 { // such a record has at least the three headers that are looked for below
		return headers
	}
	var group, message []byte
	for i, h := range slices.Backward(headers) {
		switch h.Key {
		case kafka.ErrorHeaders + "group":
			group = h.Value
		case kafka.ErrorHeaders + "message":
			message = h.Value
		case forwardedHeader:
			source, offset, _ := bytes.Cut(h.Value, []byte(":"))
			if string(group) == c.term.host.Config.Name && !bytes.HasPrefix(message, []byte(lateReason)) {
				headers = slices.Clone(headers)
				headers[i].Value = fmt.Appendf(nil, "%s/%s:%[2]s", source, offset)
			}
			return headers
		}
	}
	return headers
}
