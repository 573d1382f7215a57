package keeper

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Version is the version of the calls, which all processes of a queue must share. Raise it when the bytes of a call change
// (testdata/calls.golden), and only then, since instances of different versions cannot work on one queue.
//
// What carries the calls is the same in all versions: the handshake, the pings, and the bytes of a reply that has only an error.
// So any two processes can connect. Each learns the other's version in the handshake, and if they differ, neither lets a call
// through: see CheckVersion and Refusal.
const Version int16 = 3

// FirstVersion begins the range of versions in each handshake, which ends with the sender's own. A peer of version 1 gives up
// for good at a range without it, and only retries after a Refusal.
const FirstVersion int16 = 1

// versionError refuses a call. It matches ErrAway, since a deploy ends by itself, and so callers wait as in any outage. It must not
// match kafka.ErrUnsupported, which would make a job dead and stop a scheduler.
type versionError struct{ keeper, caller int16 }

func (e versionError) Error() string {
	remedy := "upgrade the caller"
	if e.keeper < e.caller {
		remedy = "upgrade the server, or on Kafka call Run in an upgraded instance first"
	}
	return fmt.Sprintf("the queue's keeper speaks version %d of Runnel's protocol, and the caller version %d; %s", e.keeper, e.caller, remedy)
}

func (versionError) Unwrap() error { return ErrAway }

func isRefusal(err error) bool {
	_, ok := errors.AsType[versionError](err)
	return ok
}

// CheckVersion returns an error if a keeper and a caller have different versions. The caller's Transport then returns that error
// for each call, without sending it. Errors: ErrAway.
func CheckVersion(keeper, caller int16) error {
	if keeper != caller {
		return versionError{keeper, caller}
	}
	return nil
}

// Refusal returns the reply to a call that has come despite an error of CheckVersion. The keeper must not decode that call.
func Refusal(err error) []byte { return encodeRefusal(err) }

// Transport carries calls to a keeper. It is safe for concurrent use.
type Transport interface {
	// Call sends a request once, and returns the reply, which belongs to the caller. The end of ctx also ends the
	// keeper's work. An error matches ErrAway if a later call may succeed, and kafka.ErrOutcomeUnknown if the keeper may have
	// got the call.
	Call(ctx context.Context, request []byte) (reply []byte, err error)
}

// ErrAway says that a call has not got through to a keeper that could serve it.
var ErrAway = errors.New("the process that runs the queue cannot be reached")

// ErrLost is how a Transport says that no keeper can ever serve the queue again. Its workers then stop.
var ErrLost = errors.New("the queue cannot continue")

// ErrAccessDenied means that the cluster has refused the credentials or the operation. A keeper on Kafka passes it on.
var ErrAccessDenied = kafka.ErrAccessDenied

// In Kafka's protocol, calls travel in a private request, on a connection of their own. Its responses come in any order.
const (
	// APIKey is far above Kafka's own keys.
	APIKey int16 = 30_000
	// Software is the name with which a client is shown APIKey in the response to ApiVersions.
	Software = "runnel-queues"
)

// The first byte of the private request.
const (
	RequestCall   byte = 1 // the call follows
	RequestCancel byte = 2 // ends the call with the same correlation id
	RequestPing   byte = 3 // the reply is the size of the largest request, as an int32
)

// The first byte of its response.
const (
	ResponseReply   byte = 1 // the reply follows
	ResponseBusy    byte = 2 // the server has no memory for the call
	ResponseDropped byte = 3 // it has served the call, but has no memory for the reply
)
