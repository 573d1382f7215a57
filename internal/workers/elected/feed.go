package elected

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/stream"
)

// feed keeps the mirror in step with the queue's topics. It implements keeper.Feed.
type feed struct {
	term     *term
	fetcher  Fetcher
	isStale  chan struct{} // signals that a fetch has failed
	failures sync.Map      // from a stream.TopicPartition to the error of its last fetch
	wasShort atomic.Bool   // it has been logged that the cache lacks room
	removed  atomic.Int64  // offsets that have left their logs before they were copied

	failedFetches atomic.Int64
	slowSteps     atomic.Int64 // counts the signs that the copy is busy with a slow link
	slowTurn      chans.Mutex  // held to copy a piece over such a link

	// turn is held to change the mirror's topics and the fields up to the next blank line.
	turn        chans.Mutex
	layout      map[string]Topic // that is being fetched; nil: none
	stopFetches context.CancelFunc
	fetches     sync.WaitGroup

	logEnds, stableEnds endsLook
	arrivals            arrivalLook
}

func newFeed(t *term) (_ *feed, err error) {
	f := &feed{
		term: t, slowTurn: make(chans.Mutex, 1), isStale: make(chan struct{}, 1),
		turn: make(chans.Mutex, 1), stopFetches: func() {},
		logEnds:    endsLook{isolation: stream.ReadUncommitted, looking: make(chans.Mutex, 1)},
		stableEnds: endsLook{isolation: stream.ReadCommitted, looking: make(chans.Mutex, 1)},
		arrivals:   arrivalLook{looking: make(chans.Mutex, 1), isHeldBack: make(chan struct{}, 1)},
	}
	if f.fetcher, err = t.Cluster.NewFetcher(func() { f.slowSteps.Add(1) }); err != nil {
		return nil, err
	}
	t.onClose(func() {
		f.stopFetching()
		f.fetcher.Close()
	})
	return f, nil
}

// run looks for new topics, partitions and leaders until the term ends.
func (f *feed) run() {
	t := f.term
	for wasFailing := false; ; {
		err := f.refresh(t.ctx)
		if err != nil && !wasFailing && t.ctx.Err() == nil {
			t.Logger.Warn("cannot look up the topics of the queue; will retry", "queue", t.queue, "error", err)
		}
		wasFailing = err != nil
		if !chans.SleepUnless(t.ctx, t.MetadataMaxAge, f.isStale) {
			return
		}
	}
}

func (f *feed) refresh(ctx context.Context) error {
	return f.change(ctx, nil, nil, func() error { return nil })
}

// change brings the mirror's topics up to date, and calls fn, which may make further topics the queue's. Those begin at the
// offsets of from, or else at their log starts.
func (f *feed) change(ctx context.Context, further []string, from stream.Offsets, fn func() error) error {
	if err := f.turn.LockWithin(ctx); err != nil {
		return err
	}
	defer f.turn.Unlock()
	wanted := f.term.topics()
	found, err := f.term.Cluster.Topics(ctx, append(append([]string{}, wanted...), further...))
	if err != nil {
		return err
	}
	defer f.fetch(found)

	if err := f.dropTopics(ctx, wanted, found); err != nil {
		return err
	}
	for name, topic := range found {
		if err := f.extend(ctx, name, topic, f.term.isImport || !slices.Contains(wanted, name), from); err != nil {
			return err
		}
	}
	return fn()
}

// dropTopics removes the topics from the mirror that the queue no longer works on, or that the cluster has deleted.
func (f *feed) dropTopics(ctx context.Context, wanted []string, found map[string]Topic) error {
	t := f.term
	for _, name := range t.mirror.Topics() {
		id, _ := t.mirror.Topic(name)
		// One broker's word is not enough to drop jobs, since it may be behind the others.
		if slices.Contains(wanted, name) && (found[name].ID == id || !t.Cluster.IsDeleted(ctx, name, id)) {
			continue
		}
		f.stopFetching()
		if err := t.mirror.Remove(name); err != nil {
			return err
		}
		t.coordinator().TopicChanged(name)
	}
	return nil
}

// extend adds a topic's new partitions to the mirror. If they predate the queue, the copy begins at the offsets in from, or else
// at the log starts. Otherwise it begins at 0, because all their records are the queue's jobs.
func (f *feed) extend(ctx context.Context, name string, topic Topic, predatesQueue bool, from stream.Offsets) error {
	t := f.term
	id, known := t.mirror.Topic(name)
	if known >= len(topic.Leaders) || (known > 0 && id != topic.ID) {
		return nil
	}
	starts := make([]int64, len(topic.Leaders)-known)
	if predatesQueue {
		tps := make([]stream.TopicPartition, len(starts))
		for i := range tps {
			tps[i] = stream.TopicPartition{Topic: name, Partition: int32(known + i)}
		}
		logStarts, err := t.Cluster.Admin().StartOffsets(ctx, tps...)
		if err != nil {
			return err
		}
		for i, tp := range tps {
			starts[i] = logStarts[tp].Offset
			if committed, ok := from[tp]; ok {
				starts[i] = committed.Offset
			}
		}
	}
	f.stopFetching()
	defer t.coordinator().TopicChanged(name)
	return t.mirror.Extend(name, topic.ID, starts)
}

// fetch starts one goroutine for each leader in the layout, which copies that leader's partitions. It does nothing if the layout
// is already being fetched. The caller holds turn.
func (f *feed) fetch(layout map[string]Topic) {
	if reflect.DeepEqual(layout, f.layout) {
		return
	}
	f.stopFetching()
	byLeader := map[int32][]*Cursor{}
	for name, topic := range layout {
		id, known := f.term.mirror.Topic(name)
		for n := 0; n < min(known, len(topic.Leaders)) && id == topic.ID; n++ {
			p := f.term.mirror.Partitions(name)[n]
			c := &Cursor{TopicPartition: p.TopicPartition, TopicID: id, LeaderEpoch: topic.Epochs[n]}
			c.Offset, c.Epoch = p.End()
			byLeader[topic.Leaders[n]] = append(byLeader[topic.Leaders[n]], c)
		}
	}

	ctx, cancel := context.WithCancel(f.term.ctx)
	f.layout = layout
	f.stopFetches = cancel
	for leader, cursors := range byLeader {
		f.fetches.Go(func() { f.copyFrom(ctx, leader, cursors) })
	}
}

// stopFetching stops the goroutines of fetch, and waits for them. The caller holds turn.
func (f *feed) stopFetching() {
	f.stopFetches()
	f.fetches.Wait()
	f.layout = nil
}

func (f *feed) Follow(ctx context.Context, config stream.QueueConfig, join func() error) (err error) {
	t := f.term
	var from Group
	if config.FromGroup != "" && t.coordinator().Queue(t.queue) == nil {
		if from, err = t.Cluster.Group(ctx, config.FromGroup); err != nil {
			return err
		}
	}
	return f.change(ctx, config.Topics, from.Offsets, join)
}

func (f *feed) SetOffsets(ctx context.Context, q *queue.Queue, starts []ledger.Place) error {
	if err := q.AwaitAbsent(ctx, f.term.topics()); err != nil {
		return err
	}
	var topics []string
	for _, start := range starts {
		topics = append(topics, start.Topic)
	}
	return f.change(ctx, slices.Compact(slices.Sorted(slices.Values(topics))), nil, func() error {
		offsets := map[kafka.TopicPartition]queue.Start{}
		for _, start := range starts {
			id, _ := f.term.mirror.Topic(start.Topic)
			offsets[start.TopicPartition] = queue.Start{Topic: id, Offset: start.Offset}
		}
		f.stopFetching()
		return q.SetOffsets(ctx, offsets)
	})
}

// RemoveTopics implements keeper.Feed. It sends no request, so it also works for a topic that the keeper may not look up any more.
func (f *feed) RemoveTopics(ctx context.Context, q *queue.Queue, topics []string) error {
	if err := q.AwaitAbsent(ctx, topics); err != nil {
		return err
	}
	if err := f.turn.LockWithin(ctx); err != nil {
		return err
	}
	defer f.turn.Unlock()
	defer chans.Signal(f.isStale)
	return q.RemoveTopics(ctx, topics)
}

// knowPartitions makes sure that the queue has the partitions to which its children have gone.
func (f *feed) knowPartitions(produced []stream.Result) error {
	wanted := f.term.topics()
	for _, r := range produced {
		tp := stream.TopicPartition{Topic: r.Receipt.Topic, Partition: r.Receipt.Partition}
		if f.term.mirror.Partition(tp) == nil && slices.Contains(wanted, tp.Topic) {
			return f.refresh(f.term.ctx)
		}
	}
	return nil
}
