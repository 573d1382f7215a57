package keeper

import (
	"cmp"
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// distantKeeper is a transport that, like a network, does not pass on the deadline of a context.
type distantKeeper struct{ server *Server }

func (k *distantKeeper) Call(ctx context.Context, request []byte) ([]byte, error) {
	reply, err := k.server.Serve(context.WithoutCancel(ctx), Peer{}, request)
	return reply, cmp.Or(err, ctx.Err())
}

// endlessBacklog is a feed that never catches up.
type endlessBacklog struct{ Feed }

func (endlessBacklog) CatchUp(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestEstimatesComeBeforeTheDeadlineOfTheCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		eng := kit.Must(stream.OpenMemory(nil))(t)
		defer eng.Close()
		kit.Must(eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}, PerKey: 2}))(t)
		k := &distantKeeper{server: NewFedServer(eng, endlessBacklog{}, nil)}
		defer k.server.Close()
		client := NewClient(k, slog.New(slog.DiscardHandler), time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		kit.Eq(t, "PerKey", kit.Must(client.DescribeQueue(ctx, "q"))(t).Queue.PerKey, 2)
		kit.Must(client.ExplainQueue(ctx, "q"))(t)
		_, _, err := client.MeasureQueue(ctx, "q")
		kit.Check(t, err)
	})
}
