package keeper_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// impatientKeeper is a transport to a keeper that ends each call after a second, and still replies.
type impatientKeeper struct{ server *keeper.Server }

func (k *impatientKeeper) Call(ctx context.Context, request []byte) ([]byte, error) {
	limited, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	reply, err := k.server.Serve(limited, keeper.Peer{}, request)
	if losesReply, ok := ctx.Value(losesReplyKey{}).(*atomic.Bool); ok && losesReply.Swap(false) {
		return nil, kafka.OutcomeUnknown(keeper.ErrAway)
	}
	return reply, err
}

type losesReplyKey struct{}

// losingFirstReply returns a context whose first call to an impatientKeeper is served, but gets no reply.
func losingFirstReply(ctx context.Context) context.Context {
	losesReply := new(atomic.Bool)
	losesReply.Store(true)
	return context.WithValue(ctx, losesReplyKey{}, losesReply)
}

// A repeated Finish finds its job finished by the first copy. It claims neither success nor the loss of the lease while
// a crash can still undo that (G14).
func TestRepeatedFinishThatIsNotDurable(t *testing.T) {
	for name, c := range map[string]struct {
		store       *memstore.Store
		fail, crash func(*site)
	}{
		"the store is down": {memstore.New(), func(s *site) { s.link.SetDown(true) }, (*site).loseMachine},
		"the disk fails":    {nil, func(s *site) { s.disk.Halt(errors.New("the disk fails")) }, (*site).cutPower},
	} {
		t.Run(name, func(t *testing.T) {
			(&site{store: c.store}).run(t, func(s *site) {
				transport := &impatientKeeper{server: keeper.NewServer(s.eng)}
				client := keeper.NewClient(transport, slog.New(slog.DiscardHandler), time.Second)
				config := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, KeepFinished: time.Hour}
				q := kit.Must(client.NewWorker(s.Context(), config, backend.Opening{}))(s)
				defer transport.server.Close()
				defer q.Close(s.Context())
				s.enqueue("a", "")
				d := kit.Must(q.Receive(s.Context(), 1))(s)[0]
				kit.Advance(time.Second)

				c.fail(s)
				err := d.Finish(losingFirstReply(s.Context()), []byte("result"))
				kit.Is(s, err, stream.ErrOutcomeUnknown)
				if errors.Is(err, stream.ErrLeaseLost) {
					s.Fatalf("got %v, want the cause of the doubt", err)
				}
				c.crash(s)
				s.start()
				s.wantJob("a", stream.JobInWork, 1)
			})
		})
	}
}
