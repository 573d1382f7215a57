package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// A connection carries one operation, as lines of JSON:
//
//	server  {"version":1,"speaks":3}                        with "error":… if it is busy
//	client  {"version":3,"op":"topics.list","body":{…}}
//	server  {"result":…}, {"progress":…} or {"note":"…"}    any number
//	server  {"done":true} or {"done":true,"error":…}
//
// A result of a type that implements attached has "bytes":N beside it, and N raw bytes follow its line. So does a request of a
// type that embeds Upload.
//
// The client cancels by closing its sending side.
//
// Both ends must speak the same version. It rises with any change of these lines, of an operation's JSON or of its raw bytes.
// testdata/operations.golden pins all but the raw bytes.
const protocolVersion = 3

// greeting returns the server's first line. Its "version" is always 1, because a command of version 1 then sends its request, and prints
// the refusal that says what to do. A program of version 1 sends no "speaks".
func greeting(busy error) reply {
	return reply{Version: 1, Speaks: protocolVersion, Error: newSentError(busy)}
}

// versionError refuses a command beside a program of another version. It matches stream.ErrUnsupported.
type versionError struct{ program, command int }

func (e *versionError) Error() string {
	return fmt.Sprintf("the program speaks version %d of the inspect protocol, and the command version %d; "+
		"install the command from the Runnel version in the program's go.mod", e.program, e.command)
}

func (e *versionError) Unwrap() error { return stream.ErrUnsupported }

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
	Speaks   int        `json:"speaks,omitzero"`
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
	"not_erased":      stream.ErrNotErased,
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
