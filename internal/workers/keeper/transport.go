package keeper

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// The versions of the calls that this release speaks. Both ends use the newest that they share. A new call needs no new
// version, since a keeper refuses one that it does not know. testdata/calls.golden pins their bytes.
const (
	OldestVersion int16 = 1
	NewestVersion int16 = 1
)

// SharedVersion returns the newest version that both this release and a peer with the given range speak. Errors: kafka.ErrUnsupported.
func SharedVersion(oldest, newest int16) (int16, error) {
	version := min(newest, NewestVersion)
	if version < max(oldest, OldestVersion) {
		return 0, fmt.Errorf("%w: the server has the versions %d to %d of the calls of queues, and this program %d to %d",
			kafka.ErrUnsupported, oldest, newest, OldestVersion, NewestVersion)
	}
	return version, nil
}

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
