package owner

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// forwardedHeader is cluster.HeaderForwarded, whose value is SOURCE:OFFSET.
const forwardedHeader = "runnel.forwarded"

// HeadersForHandler returns a record's headers, or a changed copy if the record is a forwarded one that has come back from this
// processor's dead letters. Its source has had higher offsets since, so a handler would drop it as a repeat. It therefore gets a source
// of its own. Other readers of the topic have counted the original, and rightly drop it.
func (c *Call) HeadersForHandler(headers []stream.Header) []stream.Header {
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
