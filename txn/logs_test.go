package txn

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// fakeLogs are logs in memory, with the rules of package log for producers and markers.
type fakeLogs struct {
	mu   sync.Mutex
	logs map[meta.PartitionID]*fakeLog
	// hook is called before each step, without the lock; an error makes it fail.
	hook func(step string) error
}

type fakeLog struct {
	all     *fakeLogs
	id      meta.PartitionID
	entries []entry
	durable int
	life    *fakeHandle // nil: offline
	held    chan struct{}
	deleted bool
}

// entry is a batch or a marker.
type entry struct {
	Producer
	marker, commit bool
	coordinator    int32
	value          string
}

// fakeHandle is a log from one opening to the next.
type fakeHandle struct {
	l    *fakeLog
	dead chan struct{}
}

// outcome is what a reader is told of a batch.
type outcome string

const (
	open      outcome = "open"
	committed outcome = "committed"
	aborted   outcome = "aborted"
)

func newFakeLogs(parts ...meta.PartitionID) *fakeLogs {
	f := &fakeLogs{logs: map[meta.PartitionID]*fakeLog{}}
	for _, p := range parts {
		l := &fakeLog{all: f, id: p}
		l.life = &fakeHandle{l, make(chan struct{})}
		f.logs[p] = l
	}
	return f
}

// cut returns the logs as a stop leaves them: of each what is durable, and a share of the rest. They are not open yet.
func (f *fakeLogs) cut(share float64) *fakeLogs {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := &fakeLogs{logs: map[meta.PartitionID]*fakeLog{}}
	for p, l := range f.logs {
		keep := l.durable + int(share*float64(len(l.entries)-l.durable)+0.5)
		n.logs[p] = &fakeLog{all: n, id: p, entries: slices.Clone(l.entries[:keep]), durable: keep, deleted: l.deleted}
	}
	return n
}

func (f *fakeLogs) step(format string, args ...any) error {
	f.mu.Lock()
	hook := f.hook
	f.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(fmt.Sprintf(format, args...))
}

// setHook sets the hook.
func (f *fakeLogs) setHook(hook func(step string) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hook = hook
}

func (f *fakeLogs) at(p meta.PartitionID, fn func(l *fakeLog)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn(f.logs[p])
}

// Life implements Logs.
func (f *fakeLogs) Log(p meta.PartitionID) (Log, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	switch {
	case l == nil || l.deleted:
		return nil, kafka.ErrUnknownTopic
	case l.life == nil:
		return nil, kafka.ErrPartitionFailed
	}
	return l.life, nil
}

// Mark implements Logs.
func (f *fakeLogs) AppendMarker(p meta.PartitionID, e Marker) (func(ctx context.Context) error, error) {
	if err := f.step("mark %v %v commit=%v as %d", p, Producer{e.ProducerID, e.Epoch}, e.Commit, e.MarkerEpoch); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	if l == nil || l.deleted {
		return nil, nil
	}
	if l.life == nil {
		return nil, kafka.ErrPartitionFailed
	}
	upto, err := l.mark(e)
	if err != nil {
		return nil, err
	}
	life := l.life
	return func(ctx context.Context) error { return life.WaitDurable(ctx, upto) }, nil
}

func (l *fakeLog) mark(e Marker) (upto int64, err error) {
	epoch, coordinator, open := l.producer(e.ProducerID)
	switch {
	case epoch >= e.MarkerEpoch && e.MarkerEpoch > e.Epoch:
		return int64(len(l.entries)), nil
	case open && epoch != e.Epoch:
		return 0, kafka.ErrConcurrentTxns
	case epoch > e.MarkerEpoch || coordinator > e.CoordinatorEpoch:
		return 0, kafka.ErrFenced
	}
	l.entries = append(l.entries, entry{
		Producer: Producer{e.ProducerID, e.MarkerEpoch}, marker: true, commit: e.Commit, coordinator: e.CoordinatorEpoch,
	})
	return int64(len(l.entries)), nil
}

// producer is what the log knows of a producer: its epoch, -1 if nothing, its coordinator's, and whether it has a
// transaction open.
func (l *fakeLog) producer(id int64) (epoch int16, coordinator int32, open bool) {
	epoch, coordinator = -1, -1
	for _, e := range l.entries {
		if e.ID == id {
			epoch, open = e.Epoch, !e.marker
			if e.marker {
				coordinator = e.coordinator
			}
		}
	}
	return epoch, coordinator, open
}

// append appends a batch of a transaction.
func (f *fakeLogs) append(p meta.PartitionID, who Producer, value string) error {
	if err := f.step("append %v %v", p, who); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	if l.deleted {
		return kafka.ErrUnknownTopic
	}
	if l.life == nil {
		return kafka.ErrPartitionFailed
	}
	switch epoch, _, open := l.producer(who.ID); {
	case who.Epoch < epoch:
		return kafka.ErrFenced
	case who.Epoch > epoch && open:
		return kafka.ErrConcurrentTxns
	}
	l.entries = append(l.entries, entry{Producer: who, value: value})
	return nil
}

// outcomes is what a reader is told of every value in a log.
func (f *fakeLogs) outcomes(p meta.PartitionID) map[string]outcome {
	f.mu.Lock()
	defer f.mu.Unlock()
	all := map[string]outcome{}
	pending := map[int64][]string{}
	for _, e := range f.logs[p].entries {
		switch {
		case !e.marker:
			pending[e.ID] = append(pending[e.ID], e.value)
			all[e.value] = open
		default:
			for _, v := range pending[e.ID] {
				all[v] = aborted
				if e.commit {
					all[v] = committed
				}
			}
			delete(pending, e.ID)
		}
	}
	return all
}

// openTxns are the producers that have a transaction open in a log.
func (l *fakeLog) openTxns() (ps []Producer) {
	seen := map[int64]bool{}
	for _, e := range slices.Backward(l.entries) {
		if !seen[e.ID] && !e.marker {
			ps = append(ps, e.Producer)
		}
		seen[e.ID] = true
	}
	return ps
}

// fail takes a log offline, with all but some of what is not durable.
func (f *fakeLogs) fail(p meta.PartitionID, share float64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.logs[p]
	l.entries = l.entries[:l.durable+int(share*float64(len(l.entries)-l.durable)+0.5)]
	close(l.life.dead)
	l.life, l.held = nil, nil
}

// reopen opens a log; what nobody can decide any more is aborted first.
func (f *fakeLogs) reopen(c *Coordinator, p meta.PartitionID, epoch int32) {
	f.mu.Lock()
	l := f.logs[p]
	stray := l.openTxns()
	f.mu.Unlock()
	for _, who := range stray {
		if c.Owner(who) != "" {
			continue
		}
		f.mu.Lock()
		_, err := l.mark(Marker{ProducerID: who.ID, Epoch: who.Epoch, MarkerEpoch: who.Epoch, CoordinatorEpoch: epoch})
		f.mu.Unlock()
		if err != nil {
			c.AbortOrphan(p, who)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l.life = &fakeHandle{l, make(chan struct{})}
}

// hold keeps what is appended to a log from becoming durable, until the function that it returns is called.
func (f *fakeLogs) hold(p meta.PartitionID) (letGo func()) {
	held := make(chan struct{})
	f.at(p, func(l *fakeLog) { l.held = held })
	return func() {
		f.at(p, func(l *fakeLog) {
			if l.held == held {
				l.held = nil
				close(held)
			}
		})
	}
}

// releaseAll ends every hold.
func (f *fakeLogs) releaseAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.logs {
		if l.held != nil {
			close(l.held)
			l.held = nil
		}
	}
}

func (f *fakeLogs) remove(p meta.PartitionID) { f.at(p, func(l *fakeLog) { l.deleted = true }) }

// EndOffset implements Life.
func (x *fakeHandle) EndOffset() int64 {
	x.l.all.mu.Lock()
	defer x.l.all.mu.Unlock()
	return int64(len(x.l.entries))
}

// WaitDurable implements Life.
func (x *fakeHandle) WaitDurable(ctx context.Context, upto int64) error {
	f := x.l.all
	if err := f.step("durable %v %d", x.l.id, upto); err != nil {
		return err
	}
	f.mu.Lock()
	held := x.l.held
	f.mu.Unlock()
	if held != nil {
		select {
		case <-held:
		case <-x.dead:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if x.l.deleted {
		return nil
	}
	if x.l.life != x {
		return kafka.ErrPartitionFailed
	}
	x.l.durable = max(x.l.durable, int(upto))
	return nil
}
