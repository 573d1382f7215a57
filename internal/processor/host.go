package processor

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/stream"
)

// host adds to an instance.Host what depends on the kind of a processor.
type host struct {
	*instance.Host
	// family is nil without shards.
	family *Shards
	// merged has the shards of a reader that has found a state with shards.
	merged atomic.Pointer[Shards]
}

func newHost(h *instance.Host) *host { return &host{Host: h} }

// checkWriter is CheckCaller for a method that a reader does not have.
func (h *host) checkWriter(ctx context.Context, method string) error {
	if h.Config.ReadOnly {
		return fmt.Errorf("%w: an instance with Config.ReadOnly cannot call %s", stream.ErrReadOnly, method)
	}
	return h.CheckCaller(ctx, method)
}
