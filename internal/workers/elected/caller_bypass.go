package elected

import (
	"context"
	"math/rand/v2"

	"github.com/runnelmq/runnel/internal/workers/keeper"
)

// Call implements keeper.Transport.
func (c *caller) Call(ctx context.Context, request []byte) ([]byte, error) {
	if c.bypasses != nil {
		return c.Caller.Call(ctx, request)
	}
	return keeper.CallWithBypass(ctx, request, c.Caller.Call, c.callByBypass)
}

// callByBypass uses a second link, which has its own producer and another partition of the replies. It never stands for keeper.
func (c *caller) callByBypass(ctx context.Context, request []byte) ([]byte, error) {
	c.bypassOnce.Do(func() {
		c.bypass = newLink(c.site, nil)
		c.bypass.bypasses = c
	})
	if c.bypass == nil {
		return nil, c.Lost()
	}
	return c.bypass.call(ctx, request)
}

// closeBypass is called when the connection has ended.
func (c *caller) closeBypass() {
	c.bypassOnce.Do(func() {})
	if c.bypass != nil {
		c.bypass.close()
	}
}

// choosePartition returns one of n partitions of the replies.
func (c *caller) choosePartition(n int32) int32 {
	if c.bypasses == nil || n == 1 {
		return rand.Int32N(n)
	}
	return (c.bypasses.id.partition() + 1 + rand.Int32N(n-1)) % n
}
