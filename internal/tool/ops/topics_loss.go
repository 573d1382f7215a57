package ops

import (
	"context"
	"errors"
	"hash/maphash"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// Loss counts the records that a change removes. All figures but the first are sums over all groups or queues.
type Loss struct {
	Records     int64 `json:"records"`
	Unread      int64 `json:"unread"` // by a consumer group
	OpenJobs    int64 `json:"open_jobs"`
	DeadLetters int64 `json:"dead_letters"`
	History     int64 `json:"history,omitzero"`    // finished jobs in a history
	Incomplete  bool  `json:"incomplete,omitzero"` // there may be more
}

// removal says which records a change of a topic removes.
type removal struct {
	all        bool           // the topic is deleted
	retention  *broker.Config // set if it becomes stricter
	compaction bool           // it is turned on, or its minimum lag shrinks
	minLag     time.Duration  // compaction keeps records that are younger
}

// removalBy compares a topic's settings before and after a change.
func removalBy(before, after broker.Config) (r removal) {
	shorter := stricter(before.Retention, after.Retention) || stricter(before.RetentionBytes, after.RetentionBytes)
	if after.Expires() && (shorter || !before.Delete) {
		r.retention = &after
	}
	r.compaction = after.Compact && (!before.Compact || after.MinLag < before.MinLag)
	if r.compaction {
		r.minLag = after.MinLag
	}
	return r
}

// stricter reports whether after is a lower limit than before. A negative value means no limit.
func stricter[Limit int64 | time.Duration](before, after Limit) bool {
	return after >= 0 && (before < 0 || after < before)
}

// cause names what removes the records.
func (r removal) cause() string {
	switch {
	case r.all:
		return "deleting"
	case !r.compaction:
		return "retention"
	case r.retention == nil:
		return "compaction"
	}
	return "retention with compaction"
}

// Limits of the search for records that compaction removes. They keep it to seconds, and to about 50 MB.
const (
	maxSearchedRecords = 1_000_000
	maxSearchedBytes   = 1 << 30
)

// lossCount counts records, and those of them that a change removes.
type lossCount struct{ all, lost int64 }

// lossSurvey finds out which records of a topic a removal deletes, and which groups and queues lose them.
type lossSurvey struct {
	engine   *stream.Engine
	topic    *broker.Topic
	removal  removal
	observer Observer
	reader   *topicReader // for compaction

	records      lossCount
	unread       map[string]*lossCount // by group
	open, dead   map[string]*lossCount // by queue
	history      map[string]*lossCount // by queue
	searched     struct{ records, bytes int }
	searchCutOff bool
	sparedByLag  bool
	failed       failures
}

// noteLoss sends notes on what a removal deletes, and returns the totals. What it cannot count is only noted, so that a damaged topic
// can be deleted. It fails only if ctx ends or the engine closes.
func noteLoss(ctx context.Context, e *stream.Engine, t *broker.Topic, r removal, o Observer) (Loss, error) {
	if r == (removal{}) {
		return Loss{}, nil
	}
	s := &lossSurvey{
		engine: e, topic: t, removal: r, observer: o,
		unread: map[string]*lossCount{}, open: map[string]*lossCount{}, dead: map[string]*lossCount{},
		history: map[string]*lossCount{},
	}
	reader, err := newTopicReader(ctx, e, ConsumeRequest{Committed: true}, Out[[]Record]{Observer: o})
	if err != nil {
		return Loss{}, err
	}
	defer reader.close(ctx)
	s.reader = reader
	offsets, err := internals.Broker(e).GroupAdmin.TopicOffsets(t)
	s.failed.add(err)
	committed := map[string]map[*broker.Partition]int64{}
	for group, inTopic := range offsets {
		s.unread[group] = new(lossCount)
		committed[group] = map[*broker.Partition]int64{}
		for _, o := range inTopic {
			committed[group][o.Partition] = o.Offset.Offset
		}
	}
	queues := internals.Broker(e).Queues().QueuesOf(t.Name())
	for _, q := range queues {
		s.open[q.Name()], s.dead[q.Name()] = new(lossCount), new(lossCount)
		s.history[q.Name()] = new(lossCount)
	}
	partitions := t.UsedPartitions()
	for i, p := range partitions {
		o.Progress(Progress{What: "partitions", Done: int64(i), Total: int64(len(partitions))})
		s.failed.add(s.addPartition(ctx, p, committed, queues))
		if err := ctx.Err(); err != nil {
			return Loss{}, err
		}
	}
	s.failed.add(reader.failed.err())
	return s.report(), nil
}

// removedRecords is the records of one partition that a removal deletes.
type removedRecords struct {
	below   int64   // all before this offset
	offsets []int64 // and these later ones, ascending
}

// listedIn counts the entries of d.offsets that lie in [from, to).
func (d removedRecords) listedIn(from, to int64) int64 {
	first, _ := slices.BinarySearch(d.offsets, from)
	end, _ := slices.BinarySearch(d.offsets, to)
	return int64(end - first)
}

// addFrom adds the records from an offset to the log end.
func (t *lossCount) addFrom(from int64, records recordCounter, d removedRecords) error {
	before, beforeErr := records.between(from, d.below)
	after, afterErr := records.between(max(from, d.below), math.MaxInt64)
	t.all += before + after
	t.lost += before + d.listedIn(from, math.MaxInt64)
	return errors.Join(beforeErr, afterErr)
}

// addRanges adds ranges in which each offset holds a record.
func (t *lossCount) addRanges(ranges []meta.Range, d removedRecords) {
	for _, r := range ranges {
		t.all += r.To - r.From
		t.lost += max(0, min(r.To, d.below)-r.From) + d.listedIn(r.From, r.To)
	}
}

func (s *lossSurvey) addPartition(
	ctx context.Context, p *broker.Partition, committed map[string]map[*broker.Partition]int64, queues []*queue.Queue,
) error {
	records, err := newRecordCounter(p, false)
	if err != nil {
		return err
	}
	jobs, err := newRecordCounter(p, true)
	if err != nil {
		return err
	}
	var d removedRecords
	if s.removal.all {
		d.below = math.MaxInt64
	} else if s.removal.retention != nil {
		d.below = records.log.PreviewRetention(*s.removal.retention)
	}
	if s.removal.compaction {
		d.offsets, err = s.compacted(ctx, p, max(d.below, jobs.start), jobs.end)
	}
	errs := []error{err, s.records.addFrom(0, records, d)}
	for group, offsets := range committed {
		errs = append(errs, s.unread[group].addFrom(offsets[p], records, d))
	}
	for _, q := range queues {
		unfinished, err := q.Reader.Unfinished(p.TopicPartition())
		if err == nil {
			s.dead[q.Name()].addRanges(unfinished.Dead, d)
			s.history[q.Name()].addRanges(unfinished.Finished, d)
			s.open[q.Name()].addRanges(unfinished.Open, d)
			err = s.open[q.Name()].addFrom(unfinished.Next, jobs, d)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// compacted returns the offsets in [from, to) of p that compaction would remove. Like compaction, it stops at the first record that is
// too young.
func (s *lossSurvey) compacted(ctx context.Context, p *broker.Partition, from, to int64) ([]int64, error) {
	if s.removal.minLag > 0 {
		young, found, err := p.OffsetForTime(max(0, internals.Broker(s.engine).NowMillis()-s.removal.minLag.Milliseconds()+1))
		if err != nil {
			return nil, err
		}
		if found && young.Offset < to {
			to = young.Offset
			s.sparedByLag = true
		}
	}
	return s.superseded(ctx, span{p.TopicPartition(), from, to})
}

// superseded returns the offsets of the records that compaction removes: records without a key, and records whose key has a later record.
func (s *lossSurvey) superseded(ctx context.Context, within span) (offsets []int64, err error) {
	if s.searchCutOff {
		return nil, nil
	}
	seed := maphash.MakeSeed()
	latest := map[uint64]int64{} // by the hash of a key
	err = s.reader.scan(ctx, within, func(records []stream.Record) error {
		if s.searched.records >= maxSearchedRecords || s.searched.bytes >= maxSearchedBytes {
			s.searchCutOff = true
			return errEnough
		}
		for _, r := range records {
			s.searched.records++
			s.searched.bytes += len(r.Key) + len(r.Value)
			if r.Key == nil {
				offsets = append(offsets, r.Offset)
				continue
			}
			key := maphash.Bytes(seed, r.Key)
			if earlier, ok := latest[key]; ok {
				offsets = append(offsets, earlier)
			}
			latest[key] = r.Offset
		}
		return nil
	})
	if err == errEnough {
		err = nil
	}
	slices.Sort(offsets)
	return offsets, err
}

// report notes the findings and sums them up.
func (s *lossSurvey) report() Loss {
	notef := s.observer.Notef
	loss := Loss{Records: s.records.lost, Incomplete: s.searchCutOff || s.failed.n > 0}
	cause := s.removal.cause()
	switch {
	case s.records.all == 0:
	case s.removal.all:
		notef("%s %s destroys %s", cause, s.topic.Name(), count(s.records.all, "record"))
	default:
		notef("%s removes %s of the %s that %s has now",
			cause, humanize.Comma(s.records.lost), count(s.records.all, "record"), s.topic.Name())
	}
	for _, group := range slices.Sorted(maps.Keys(s.unread)) {
		unread := s.unread[group]
		loss.Unread += unread.lost
		s.noteReader("group "+kafka.Printable(group), "unread record", *unread)
	}
	for _, name := range slices.Sorted(maps.Keys(s.open)) {
		open, dead := s.open[name], s.dead[name]
		loss.OpenJobs += open.lost
		loss.DeadLetters += dead.lost
		s.noteReader("queue "+kafka.Printable(name), "open job", *open)
		s.noteReader("queue "+kafka.Printable(name), "dead letter", *dead)
		if lost := s.history[name].lost; lost > 0 {
			loss.History += lost
			notef("the history of queue %s loses the records of %s", kafka.Printable(name), count(lost, "finished job"))
		}
	}
	if s.sparedByLag {
		notef("compaction may remove more later, when records are older than min.compaction.lag.ms")
	}
	if s.searchCutOff {
		notef("compaction may remove more: only the first %s were compared", count(s.searched.records, "record"))
	}
	if err := s.failed.err(); err != nil {
		notef("not all that the change removes could be counted: %v", err)
	}
	return loss
}

// noteReader says what a group or a queue loses now, and what it may lose later: neither retention nor compaction waits
// for a reader.
func (s *lossSurvey) noteReader(reader, noun string, t lossCount) {
	if t.lost > 0 {
		s.observer.Notef("%s loses %s", reader, count(t.lost, noun))
	}
	if rest := t.all - t.lost; rest > 0 {
		s.observer.Notef("%s may lose %s later, since %s does not wait for it", reader, count(rest, noun), s.removal.cause())
	}
}
