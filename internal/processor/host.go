package processor

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/stream"
)

// host adds to an instance.Host what outlasts the terms of a state.
type host struct {
	*instance.Host
	// family is nil without shards.
	family *Shards
	// merged has the shards of a reader that has found a state with shards.
	merged atomic.Pointer[Shards]

	// txnSize limits the batches behind a slow link.
	txnSize *client.TxnSize
	drains  drainRequests
	// waits counts the running calls of Wait. A sender that waits for the effect of its records is not in the middle of an import.
	waits atomic.Int64
}

func newHost(h *instance.Host) *host {
	return &host{Host: h, txnSize: internals.TxnSizeFor(h.Client, h.Config.Producer.TransactionTimeout)}
}

// checkWriter is CheckCaller for a method that a reader does not have.
func (h *host) checkWriter(ctx context.Context, method string) error {
	if h.Config.ReadOnly {
		return fmt.Errorf("%w: an instance with Config.ReadOnly cannot call %s", stream.ErrReadOnly, method)
	}
	return h.CheckCaller(ctx, method)
}
