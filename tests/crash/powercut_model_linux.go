package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/runnelmq/runnel/stream"
)

// A cutAck is the acknowledgement for an offset.
type cutAck struct {
	hash  uint64
	epoch int32
}

// A cutPart is the model of a partition.
type cutPart struct {
	acked   map[int64]cutAck
	start   int64 // end offset at Open
	durable int64 // records below this offset must survive a power cut
	end     int64 // after the greatest offset that was acknowledged
	commit  int64 // the greatest acknowledged commit
	epoch   int32 // the greatest that was reported
	must    int32 // minimum epoch of new records
	used    bool  // something was acknowledged, and the engine has not begun to close since

	seen []uint64            // hashes of all records at the last check
	last map[string]recordID // each worker's last record in seen
	// readEpoch is the epoch of the last record in seen.
	readEpoch int32
}

// A cutModel is what a directory must hold.
type cutModel struct {
	stats *LoopStats
	made  bool // a child was ready, so the topics exist
	parts [cutPartitions]cutPart

	topics map[string]cutTopic // temporary topics
	clean  []cleanPart         // of cutCleaned
}

func newCutModel(stats *LoopStats) *cutModel {
	w := &cutModel{stats: stats, topics: map[string]cutTopic{}, clean: newCleanParts()}
	for i := range w.parts {
		w.parts[i].acked = map[int64]cutAck{}
		w.parts[i].last = map[string]recordID{}
	}
	return w
}

// onLine records a line of the child.
func (w *cutModel) onLine(k childLine) error {
	switch k.kind {
	case "ready":
		w.made = true
		return eachEnd(k.text, w.opened)
	case "record":
		a, level := cutAck{hash: k.hash}, ""
		if _, err := fmt.Sscanf(k.text, "%d %d %x %d %s", &k.partition, &k.offset, &a.hash, &a.epoch, &level); err != nil {
			return fmt.Errorf("line %q: %w", k.text, err)
		}
		w.stats.Acked++
		if level == "synced" {
			w.stats.Synced++
		}
		if err := w.parts[k.partition].ack(k.offset, a, level == "synced"); err != nil {
			return fmt.Errorf("partition %v, offset %d: %w", cutTP(k.partition), k.offset, err)
		}
	case "commit":
		w.stats.Commits++
		p := &w.parts[k.partition]
		p.commit = max(p.commit, k.offset)
		p.durable = max(p.durable, k.offset) // E3
	case "done":
		return w.onDoneLine(k.text)
	}
	return nil
}

// eachEnd calls fn with each partition's end offset in the text of the line "ready".
func eachEnd(text string, fn func(i int32, end int64) error) error {
	ends := strings.Fields(text)
	if len(ends) != cutPartitions {
		return fmt.Errorf("line %q", text)
	}
	for i := range int32(cutPartitions) {
		end, err := strconv.ParseInt(ends[i], 10, 64)
		if err == nil {
			err = fn(i, end)
		}
		if err != nil {
			return fmt.Errorf("partition %v: %w", cutTP(i), err)
		}
	}
	return nil
}

// onDoneLine records an operation of the child on the engine or a topic.
func (w *cutModel) onDoneLine(text string) error {
	switch what, list, _ := strings.Cut(text, " "); what {
	case "closing", "closed":
		for i := range w.parts {
			p := &w.parts[i]
			p.used = false // a Close that overlaps the power cut may still complete
			if what == "closed" {
				p.durable = max(p.durable, p.end)
			}
		}
		if what == "closed" {
			for i := range w.clean {
				w.clean[i].durable = w.clean[i].end
			}
		}
		return nil
	case "clean":
		return w.onCleanLine(list)
	case "topics":
		parts := map[string]int{}
		for f := range strings.FieldsSeq(list) {
			name, n, _ := strings.Cut(f, "=")
			parts[name], _ = strconv.Atoi(n)
		}
		return w.found(parts)
	}
	return w.onTopicLine(text)
}

// onLateLine records what a line allows. A child that has found a shorter log may have used the lost offsets again.
func (w *cutModel) onLateLine(k childLine) error {
	if k.kind == "ready" {
		return eachEnd(k.text, w.forgetFrom)
	}
	if k.kind != "done" {
		return nil
	}
	switch what, rest, _ := strings.Cut(k.text, " "); what {
	case "closing", "making", "deleting":
		return w.onDoneLine(k.text)
	case "clean":
		return w.onLateCleanLine(rest)
	}
	return nil
}

// opened records a partition's end offset after Open. Those records survived one power cut, so they must survive the
// next.
func (w *cutModel) opened(i int32, end int64) error {
	if err := w.forgetFrom(i, end); err != nil {
		return err
	}
	p := &w.parts[i]
	p.start = end
	p.durable = end
	p.end = end
	return nil
}

// forgetFrom records that a partition has lost the records from end on, and checks that none was durable.
func (w *cutModel) forgetFrom(i int32, end int64) error {
	p := &w.parts[i]
	if end < p.durable {
		return fmt.Errorf("A2: the log ends at %d, durable was %d", end, p.durable)
	}
	for offset := range p.acked {
		if offset >= end {
			w.stats.Lost++
			delete(p.acked, offset)
			p.must = p.epoch + 1
		}
	}
	return nil
}

// ack records that a new record is at an offset. Acknowledgements come in any order.
func (p *cutPart) ack(offset int64, a cutAck, synced bool) error {
	if old, again := p.acked[offset]; again || offset < p.start {
		return fmt.Errorf("A5: it was given to %x in epoch %d, and now to %x in epoch %d; the log began to grow at %d",
			old.hash, old.epoch, a.hash, a.epoch, p.start)
	}
	if a.epoch < p.must || a.epoch < p.epoch {
		return fmt.Errorf("A5: epoch %d, after epoch %d; it must be at least %d", a.epoch, p.epoch, p.must)
	}
	p.acked[offset] = a
	p.used = true
	p.epoch = a.epoch
	p.end = max(p.end, offset+1)
	if synced {
		p.durable = max(p.durable, offset+1)
	}
	return nil
}

// onPowerCut records that the power has failed.
func (w *cutModel) onPowerCut() {
	for i := range w.parts {
		p := &w.parts[i]
		if p.used {
			p.must = p.epoch + 1
		}
		p.used = false
	}
}

// check compares the directory with the model. Unless full is set, it only counts the records that earlier checks saw.
func (w *cutModel) check(dir string, r *rand.Rand, full bool) (err error) {
	ctx := context.Background()
	w.stats.Checks++
	var clamped atomic.Pointer[error]
	var tails atomic.Int64
	eng, err := openCut(dir, r, stream.Events{
		TailCut: func(stream.TopicPartition, int64, int64, string) { tails.Add(1) },
		OffsetClamped: func(_ string, tp stream.TopicPartition, from, to int64) {
			err := fmt.Errorf("E3: the offset of %v was clamped from %d to %d", tp, from, to)
			clamped.Store(&err)
		},
	})
	if err != nil {
		return fmt.Errorf("A2: open: %w", err)
	}
	defer func() {
		err = errors.Join(err, eng.Close())
		if c := clamped.Load(); c != nil {
			err = errors.Join(err, *c)
		}
		w.stats.Tails += int(tails.Load())
	}()
	infos, err := eng.Admin().Topics(ctx)
	if err != nil {
		return fmt.Errorf("A10: topics: %w", err)
	}
	have := map[string]int{}
	for _, t := range infos {
		have[t.Name] = t.Partitions
	}
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: killGroup, ManualCommit: true, Reset: stream.ResetNone, MaxWait: -1,
	})
	if err != nil {
		return fmt.Errorf("A2: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	if err := w.checkTopics(ctx, eng, c, infos); err != nil {
		return err
	}
	if err := w.checkClean(ctx, eng, c); err != nil {
		return err
	}
	for i := range int32(cutPartitions) {
		tp := cutTP(i)
		if int(tp.Partition) >= have[tp.Topic] && !w.made {
			continue // the child did not get that far
		}
		if err := w.checkPart(ctx, eng, c, i, full); err != nil {
			return fmt.Errorf("partition %v: %w", tp, err)
		}
	}
	return nil
}

func (w *cutModel) checkPart(ctx context.Context, eng *stream.Engine, c stream.Consumer, i int32, full bool) error {
	p, tp := &w.parts[i], cutTP(i)
	ends, err := eng.Admin().EndOffsets(ctx, tp)
	if err != nil {
		return fmt.Errorf("A2: end: %w", err)
	}
	end := ends[tp].Offset
	if err := w.opened(i, end); err != nil {
		return err
	}
	from := int64(len(p.seen))
	if full {
		from = 0
	}
	if err := readRange(ctx, c, tp, from, end, func(r *stream.Record) error { return p.read(r, i) }); err != nil {
		return err
	}
	w.stats.Records += int(end - from)
	clear(p.acked)
	p.commit, err = checkClients(ctx, eng, c, tp, p.commit, end, p.last)
	return err
}

// read compares one record.
func (p *cutPart) read(r *stream.Record, partition int32) error {
	at := r.Offset
	h := hashRecord(r.Key, r.Value)
	if at < int64(len(p.seen)) {
		if p.seen[at] != h {
			return errors.New("A2/A6: the record has changed since a check has seen it")
		}
		return nil
	}
	id, err := parseRecordID(r.Value)
	if err != nil {
		return err
	}
	if id.worker != string(r.Key) || id.partition != partition {
		return fmt.Errorf("A4: record %v has key %q", id, r.Key)
	}
	if a, acked := p.acked[at]; acked && (a.hash != h || a.epoch != r.LeaderEpoch) {
		return fmt.Errorf("A2/A3: record %v of epoch %d is not the acknowledged one, of epoch %d", id, r.LeaderEpoch, a.epoch)
	}
	if r.LeaderEpoch < p.readEpoch {
		return fmt.Errorf("A5: record %v has epoch %d, the one before has %d", id, r.LeaderEpoch, p.readEpoch)
	}
	p.readEpoch, p.epoch = r.LeaderEpoch, max(p.epoch, r.LeaderEpoch)
	seq, err := sequenceOf(r)
	if err != nil {
		return fmt.Errorf("C1: %w", err)
	}
	// A worker's records are in order and have no gaps: each is the next of the same run, or the first of a later one.
	last := p.last[id.worker]
	want := last.number + 1
	if id.round > last.round {
		want = 1
	}
	if id.round < last.round || id.number != want || (id.round == 0 && seq != id.number) {
		return fmt.Errorf("A3/C1: record %v with sequence %d follows %v", id, seq, last)
	}
	p.last[id.worker] = id
	p.seen = append(p.seen, h)
	return nil
}
