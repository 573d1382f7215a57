package crash

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Every record of a queue ends accepted, or dead with its reason, through kills, power cuts, failing operations, clock
// steps and redrives. No record is with two workers, and attempts fall only by a return or a redrive. (G1 to G7)
func TestQueueAsAModel(t *testing.T) { runQueueCampaign(t, kit.Rounds(6, 500), playRecords) }

func playRecords(h *queueHistory, stats *queueStats) error {
	m := &queueModel{
		verdict: &h.verdict, maxAttempts: []int{-1, 1, 2, 3, 3, 5}[h.r.IntN(6)],
		jobs: map[string]*queueJob{}, at: map[queuePosition]*queueJob{}, stats: stats,
	}
	if chance(h.r, 0.5) {
		m.deadLetter = queueCopies.Topic
	}
	if m.maxAttempts > 0 && chance(h.r, 0.3) {
		m.poisons = between(h.r, 1, 2)
	}
	return playBoots(h, m, between(h.r, 2, 7), 10, func(base *queueBoot[*queueModel], load bool) bool {
		base.onCrash = m.onCrash
		b := &recordsBoot{queueBoot: base, lease: ticks(base.r, 5, 40), holders: map[*queueHolder]time.Duration{}}
		return b.run(load)
	})
}

// A recordsBoot is a queueBoot whose producers, workers and operator all call at once.
type recordsBoot struct {
	*queueBoot[*queueModel]
	lease   time.Duration
	holders map[*queueHolder]time.Duration // with their drain timeouts; guarded by mu
}

// run reports whether the queue became idle. Without load, only poison records cause trouble.
func (b *recordsBoot) run(load bool) (idle bool) {
	var clients sync.WaitGroup
	defer clients.Wait()
	defer b.shutDown()
	if !b.open() {
		return false
	}
	if b.fault.At == 0 && chance(b.r, 0.5) {
		b.check(false)
	}
	start := func(wg *sync.WaitGroup, n int, f func(*rand.Rand)) {
		for range n {
			r := random(b.r.Uint64(), 0)
			wg.Go(func() { f(r) })
		}
	}
	start(&b.background, between(b.r, 1, 4), b.work)
	if load {
		start(&clients, between(b.r, 0, 3), b.produce)
		start(&clients, 1, b.operate)
		kit.Pause(b.ctx, ticks(b.r, 1, 200))
	}
	if !load || chance(b.r, 0.4) {
		faulty := b.fault.At > 0
		b.fault.disable()
		clients.Wait()
		if faulty {
			b.awaitRecovery()
		}
		idle = b.check(true)
	}
	if chance(b.r, 0.5) {
		b.closeEngine()
	}
	return idle
}

// check compares the engine with the model, if asked once the queue is idle. It reports whether the boot goes on.
func (b *recordsBoot) check(idle bool) bool {
	if idle {
		if err := awaitQueue(b.ctx, b.eng, isFinished, 50*queueTick, faultPatience); err != nil {
			return b.fail("%w%s", err, b.faultText())
		}
	}
	synctest.Wait()
	v, err := viewQueue(b.ctx, b.eng, synctest.Wait, append(slices.Clone(queueParts), queueCopies)...)
	return b.observe(func(m *queueModel) {
		if err == nil {
			m.checkView(v, idle)
		} else if len(m.at) > 0 || !errors.Is(err, stream.ErrUnknownGroup) {
			m.fail("%w%s", err, b.faultText())
		}
	})
}

// closeEngine closes the engine under its workers, and cuts the power.
func (b *recordsBoot) closeEngine() {
	if !b.observe(func(m *queueModel) {
		b.closing = true
		for h, drain := range b.holders {
			m.onStop(h, drain)
		}
	}) || !b.succeeded("close", b.eng.Close()) {
		return
	}
	b.background.Wait()
	b.observe(func(m *queueModel) {
		for h := range b.holders {
			m.onStopped(h)
		}
		m.onEnd("closed"+b.faultText(), true)
		b.leave(b.disk.Cut(vfs.Cut{}))
	})
}
