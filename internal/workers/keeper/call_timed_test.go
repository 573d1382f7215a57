package keeper

import (
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// distantKeeper is a transport that, like a network, does not pass on the deadline of a context.
type distantKeeper struct {
	server     *Server
	isRelease6 bool
}

func (k *distantKeeper) Call(ctx context.Context, request []byte) ([]byte, error) {
	if kind, _ := binary.Varint(request); k.isRelease6 && int(kind) > kindOf((*sendOrStartCall)(nil)) {
		return encodeRefusal(kafka.ErrUnsupported), nil
	}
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
		askWithin := func(limit time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			kit.Eq(t, "PerKey", kit.Must(client.DescribeQueue(ctx, "q"))(t).Queue.PerKey, 2)
			kit.Must(client.ExplainQueue(ctx, "q"))(t)
			_, _, err := client.MeasureQueue(ctx, "q")
			kit.Check(t, err)
		}
		askWithin(500 * time.Millisecond)
		k.isRelease6 = true
		askWithin(time.Minute)
	})
}

// OnlyReads counts on this.
func TestTimedCallWrapsNoChange(t *testing.T) {
	_, _, err := decodeRequest(kit.Must(encodeRequest("q", &timedCall{time.Second, &pauseCall{}}))(t))
	kit.Is(t, err, errMalformed)
}
