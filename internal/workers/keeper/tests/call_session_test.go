package keeper_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Deferred settings outlast a restart of the server, and count from Run on, even by a worker that never gets a job.
func TestDeferredSettings(t *testing.T) {
	onSite(t, func(s *site) {
		ctx, in := s.Context(), s.connect()
		wantAfterRestart := func(perKey int, deadLetter string) {
			s.Helper()
			kit.Advance(time.Second)
			s.cutPower()
			s.start()
			kit.Advance(time.Second)
			info := kit.Must(s.eng.Admin().Groups(ctx, "q"))(s)[0].Queue
			kit.Eq(s, "PerKey", info.PerKey, perKey)
			kit.Eq(s, "DeadLetter", info.DeadLetter, deadLetter)
		}
		in.queue(stream.QueueConfig{PerKey: 4})
		config := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, PerKey: 2, DeadLetter: "out"}
		q := kit.Must(in.NewQueue(backend.WithOpening(ctx, backend.Opening{DefersSettings: true}), config))(s)
		wantAfterRestart(4, "")
		go q.Run(ctx, func(context.Context, *stream.Delivery) error { return nil })
		wantAfterRestart(2, "out")
		in.queue(stream.QueueConfig{PerKey: 3})
		wantAfterRestart(2, "out")
	})
}

// A server that stops ends the sessions one by one, which must not leave it with the settings of the last.
func TestStopOfTheServerKeepsTheSettingsOfAllWorkers(t *testing.T) {
	onSite(t, func(s *site) {
		options := member.Options{External: &member.External{ID: "careful"}}
		config := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, PerKey: 1}
		careful := kit.Must(internals.HostOf(s.eng).JoinQueue(s.Context(), config, options))(s)
		config.PerKey = 0
		local := kit.Must(s.eng.NewQueue(s.Context(), config))(s)
		careful.LeaveToRejoin()
		kit.Check(s, local.Close(s.Context()))
		s.cutPower()
		s.start()
		kit.Must(s.eng.NewQueue(s.Context(), config))(s)
		kit.Eq(s, "PerKey", kit.Must(s.eng.Admin().Groups(s.Context(), "q"))(s)[0].Queue.PerKey, 1)
	})
}
