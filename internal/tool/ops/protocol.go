package ops

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// A connection carries one operation, as lines of JSON:
//
//	server  {"version":1}                                   or {"version":1,"error":…} if it is busy
//	client  {"version":1,"op":"topics.list","body":{…}}
//	server  {"result":…}, {"progress":…} or {"note":"…"}    any number
//	server  {"done":true} or {"done":true,"error":…}
//
// A result of a type that implements attached has "bytes":N beside it, and N raw bytes follow its line. So does a request of a
// type that embeds Upload.
//
// The client cancels by closing its sending side. The version rises only if this framing changes.
const protocolVersion = 1

// Limits of a request. They bound the memory that it takes in the host program.
const (
	maxRequestBytes  = 32 << 20
	maxRequestCommas = 1 << 17 // a short JSON value can decode to a large struct
)

type request struct {
	Version int             `json:"version"`
	Op      string          `json:"op"`
	Body    json.RawMessage `json:"body"`
	Bytes   int64           `json:"bytes,omitzero"`

	readAhead []byte // what the server has read beyond the request's line
}

type replyOf[Result any] struct {
	Version  int        `json:"version,omitzero"`
	Result   Result     `json:"result,omitzero"`
	Bytes    uint32     `json:"bytes,omitzero"`
	Progress *Progress  `json:"progress,omitzero"`
	Note     Text       `json:"note,omitzero"`
	Done     bool       `json:"done,omitzero"`
	Error    *sentError `json:"error,omitzero"`
}

type reply = replyOf[any]

// attached is a result with bulk data, which is sent as raw bytes because JSON is too slow for it.
type attached interface {
	Attachment() []byte
	Attach(n int) []byte // returns the memory to read it into
	Free()               // the server has sent it
}

// errorKinds are the sentinels that an error still matches after it has crossed the socket.
var errorKinds = map[string]error{
	"canceled":        context.Canceled,
	"closed":          stream.ErrClosed,
	"corrupt":         stream.ErrCorrupt,
	"full":            stream.ErrFull,
	"disk_full":       stream.ErrDiskFull,
	"invalid_config":  stream.ErrInvalidConfig,
	"invalid_group":   stream.ErrInvalidGroup,
	"other_protocol":  stream.ErrInconsistentProtocol,
	"out_of_range":    stream.ErrOffsetOutOfRange,
	"outcome_unknown": stream.ErrOutcomeUnknown,
	"topic_exists":    stream.ErrTopicExists,
	"unknown_group":   stream.ErrUnknownGroup,
	"unknown_job":     stream.ErrUnknownJob,
	"unknown_topic":   stream.ErrUnknownTopic,
	"unsupported":     stream.ErrUnsupported,
}

type sentError struct {
	Message Text     `json:"message"`
	Kinds   []string `json:"kinds,omitzero"`
}

func newSentError(err error) *sentError {
	if err == nil {
		return nil
	}
	r := &sentError{Message: Text(err.Error())}
	for name, kind := range errorKinds {
		if errors.Is(err, kind) {
			r.Kinds = append(r.Kinds, name)
		}
	}
	return r
}

func (e *sentError) Error() string { return string(e.Message) }

func (e *sentError) Is(target error) bool {
	return slices.ContainsFunc(e.Kinds, func(name string) bool { return errorKinds[name] == target })
}
