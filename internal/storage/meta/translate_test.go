package meta

import (
	"context"
	"errors"
	"math"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// translationRig is a store with the queue q in topic 1, and an empty one for a copy in topic 2.
type translationRig struct {
	*testing.T
	src, dst *Store
	topic    *jobtable.Topic
	table    *jobtable.Table
}

func newTranslationRig(t *testing.T) *translationRig {
	r := &translationRig{T: t, src: open(t, vfs.NewSim(1)), dst: open(t, vfs.NewSim(2))}
	t.Cleanup(func() { kit.Check(t, errors.Join(r.src.Close(), r.dst.Close())) })
	r.topic = r.src.NewJobTopic(TopicID{1}, "q", jobtable.DefaultLimits)
	r.table = r.topic.Open(0, 0, nil)
	return r
}

func (r *translationRig) save() {
	b := r.src.NewBatch()
	b.SetQueue("q", Queue{MaxAttempts: 1, Lease: 1})
	kit.Must(b.StageJobs(r.topic))(r)
	b.SetQueueFloor(id(1, 0), "q", QueueFloor{Jobs: r.table.Summary()})
	kit.Check(r, b.Commit(false))
	r.topic.Saved()
}

func (r *translationRig) translate(ctx context.Context, offsets jobtable.OffsetMap) error {
	return r.src.TranslateQueue(ctx, r.dst, "q", map[TopicID]TopicCopy{{1}: {TopicID{2}, []jobtable.OffsetMap{offsets}}})
}

// translated returns the table that dst has now.
func (r *translationRig) translated() *jobtable.Table {
	floor, _, err := r.dst.QueueState(id(2, 0), "q")
	kit.Check(r, err)
	if floor == nil {
		floor = new(QueueFloor)
	}
	return r.dst.NewJobTopic(TopicID{2}, "q", jobtable.DefaultLimits).Open(0, floor.Offset, floor.Jobs)
}

// withoutOffset3 maps the offsets to those from 100 on, and has no copy of the record at 3.
func withoutOffset3(offset int64) jobtable.Stretch {
	if offset < 3 {
		return jobtable.Stretch{To: 3, Base: 100}
	}
	return jobtable.Stretch{From: 4, To: math.MaxInt32, Base: 103}
}

// Work that the source has left undone arrives too: a freed slot and a report. What it does after the start does not.
func TestTranslateQueue(t *testing.T) {
	r := newTranslationRig(t)
	first := jobtable.Job{State: jobtable.Ready, Key: 7, Flags: jobtable.HasSlot}
	held := jobtable.Job{Offset: 1, Followers: 4, State: jobtable.Held, Key: 7}
	kit.Check(t, errors.Join(r.table.Append(first), r.table.Append(held), r.table.Put(first, jobtable.Job{})))
	r.table.AddReport(0, jobtable.End{Outcome: jobtable.Succeeded, Value: []byte("result")})
	r.save()
	kit.Check(t, r.translate(t.Context(), func(offset int64) jobtable.Stretch {
		r.table.SetNote(1, jobtable.Note{Kind: jobtable.SignalNote, Name: "late"})
		r.save()
		return withoutOffset3(offset)
	}))

	table := r.translated()
	held.Offset = 101
	kit.Eq(t, "jobs", kit.Must(table.Check())(t), []jobtable.Job{held.Cut(101, 103), held.Cut(103, 105)})
	kit.Eq(t, "numbers go on", table.Sequence() >= r.table.Sequence(), true)
	kit.Eq(t, "next", table.Next(), 105)
	kit.Eq(t, "freed slots", table.Count(jobtable.FreedSlots), 1)
	report, _, err := table.FirstReport()
	kit.Eq(t, "report", []any{report.Entry.Offset, string(report.Value), err}, []any{int64(100), "result", nil})
	kit.Eq(t, "first with notes", kit.Must(table.FirstWithNotes(0))(t), math.MaxInt64)
}

// A long backlog does not gather in memory.
func TestTranslateQueueCommitsOnItsWay(t *testing.T) {
	r := newTranslationRig(t)
	jobs := int64(jobtable.DefaultLimits.YoungKeys * 2 / 3) // each has two keys
	for n := range jobs {
		kit.Check(t, r.table.Append(jobtable.Job{Offset: n, State: jobtable.Scheduled, NotBefore: n + 1}))
	}
	r.save()
	var early int64
	kit.Check(t, r.translate(t.Context(), func(offset int64) jobtable.Stretch {
		if offset == jobs-1 {
			early = r.translated().Count(jobtable.ByOffset)
		}
		return withoutOffset3(offset)
	}))
	kit.Eq(t, "stored most before the last", early > jobs/2, true)
	kit.Eq(t, "jobs", int64(len(kit.Must(r.translated().Check())(t))), jobs-1)
}

// What cannot be read is an error, and leaves no queue in which the job would count as finished.
func TestTranslateQueueFails(t *testing.T) {
	keyOfKind := func(partition int32, kind ...byte) []byte { return append(id(1, partition).jobsPrefix("q"), kind...) }
	jobKey := append(keyOfKind(0, byte(jobtable.ByOffset), 0x80), make([]byte, 15)...)
	for name, damage := range map[string]func(*Batch){
		"no settings": func(b *Batch) { b.delete(queueKey("q")) },
		"no floor":    func(b *Batch) { b.delete(id(1, 0).floorKey("q")) },
		"no job":      func(b *Batch) { b.delete(jobKey) },
		"floor":       func(b *Batch) { b.set(id(1, 0).floorKey("q"), nil) },
		"job":         func(b *Batch) { b.set(jobKey, nil) },
		"note":        func(b *Batch) { b.set(keyOfKind(0, 'n'), nil) },
		"link":        func(b *Batch) { b.set(keyOfKind(0, 'o'), nil) },
		"id":          func(b *Batch) { b.set(keyOfKind(jobtable.AllPartitions, 'i', 'a'), nil) },
		"delta":       func(b *Batch) { b.set(keyOfKind(jobtable.AllPartitions, 'y', 1), nil) },
		"lost notes":  func(b *Batch) { b.s.damage.Store(&damageList{{Lost: []span{prefixSpan(keyOfKind(0, 'n')...)}}}) },
		"cancelled":   nil,
	} {
		t.Run(name, func(t *testing.T) {
			r := newTranslationRig(t)
			kit.Check(t, r.table.Append(jobtable.Job{State: jobtable.Fresh}))
			r.topic.RequestCheckpoint()
			r.save()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			want := error(kafka.ErrCorrupt)
			if damage == nil {
				cancel()
				want = context.Canceled
			} else {
				b := r.src.NewBatch()
				damage(b)
				kit.Check(t, b.Commit(false))
			}
			kit.Is(t, r.translate(ctx, withoutOffset3), want)
			kit.Eq(t, "queues", len(kit.Must(r.dst.Queues())(t)), 0)
		})
	}
}
