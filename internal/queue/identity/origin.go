package identity

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/kafka"
)

// HeaderOrigin marks a record to which a move has given another offset. Its value is two decimal numbers with a space between them: the
// offset at which the record was first stored, and the offset of this copy. The second number makes the header void in any other record,
// so a program may pass all headers of one record on to the next.
const HeaderOrigin = "runnel.origin"

// Origin returns the HeaderOrigin for a record that was first stored at the offset first, and is now copied to offset.
func Origin(first, offset int64) kafka.Header {
	value := strconv.AppendInt(nil, first, 10)
	value = append(value, ' ')
	return kafka.Header{Key: HeaderOrigin, Value: strconv.AppendInt(value, offset, 10)}
}

// CutOrigin returns the offset at which the record at an offset was first stored, and its headers as they were then. It changes
// no header, and the result shares them.
func CutOrigin(headers []kafka.Header, offset int64) (first int64, original []kafka.Header) {
	last := len(headers) - 1
	if last < 0 || headers[last].Key != HeaderOrigin {
		return offset, headers
	}
	first, copied, ok := parseOrigin(headers[last].Value)
	switch {
	case !ok || copied != offset:
		return offset, headers
	case last == 0:
		return first, nil
	}
	return first, slices.Clip(headers[:last])
}

func parseOrigin(value []byte) (first, copied int64, ok bool) {
	before, after, _ := bytes.Cut(value, []byte(" "))
	first, firstErr := strconv.ParseInt(string(before), 10, 64)
	copied, copiedErr := strconv.ParseInt(string(after), 10, 64)
	return first, copied, firstErr == nil && copiedErr == nil && first >= 0
}
