package offline

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/stream"
)

// Imported describes a partition that was imported.
type Imported struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Start     int64  `json:"start_offset"`
	End       int64  `json:"end_offset"`
	Records   int64  `json:"records"`           // from Start on, those of aborted transactions included
	Gaps      int64  `json:"gap_offsets"`       // offsets between batches, as compaction leaves them
	OpenTxns  int    `json:"open_transactions"` // transactions that were aborted because they had no marker
	TornBytes int64  `json:"torn_bytes"`        // left out at the end of the last segment
}

// ImportOptions configures Import.
type ImportOptions struct {
	FS       vfs.FS
	Dir      string
	From     vfs.FS            // holds the sources
	Report   func(Imported)    // called for each partition once its topic is durable
	Progress func(bytes int64) // as in Options
}

type importer struct {
	ImportOptions
	decoder
	ctx       context.Context
	store     *meta.Store
	engine    meta.EngineState
	ids       *meta.ProducerIDs
	producers map[int64]int64 // new ids for those that could collide
}

// Import creates a topic with default settings for each source, and the directory if it is missing. It stops at the
// first topic that fails, and leaves nothing of that one.
//
// Errors: kafka.ErrTopicExists, before any topic is imported; kafka.ErrLocked; kafka.ErrUnsupported for an old message
// format; kafka.ErrCorrupt for damage other than a torn last batch; those of the file systems.
func Import(ctx context.Context, o ImportOptions, sources []*Source) (err error) {
	if err := checkSources(o, sources); err != nil {
		return err
	}
	// An engine creates or recovers the directory, and removes what an interrupted import has left.
	eng, err := stream.Open(o.Dir, &stream.Options{FS: o.FS})
	if err != nil {
		return err
	}
	if err := eng.Close(); err != nil {
		return err
	}
	held, err := lock(o.FS, o.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, held.Close()) }()
	o.From = vfs.ReadOnly(o.From)
	im := &importer{ImportOptions: o, ctx: ctx, producers: map[int64]int64{}}
	if im.store, err = meta.Open(meta.Options{FS: o.FS, Dir: path.Join(o.Dir, dirMeta)}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, im.store.Close()) }()
	if err := im.prepare(sources); err != nil {
		return err
	}
	for _, s := range sources {
		if err := im.topic(s); err != nil {
			return fmt.Errorf("cannot import %s: %w", s.Topic, err)
		}
	}
	return nil
}

func checkSources(o ImportOptions, sources []*Source) error {
	within := func(name, dir string) bool { return strings.HasPrefix(path.Clean(name)+"/", path.Clean(dir)+"/") }
	for _, s := range sources {
		if err := kafka.CheckTopicName(s.Topic); err != nil {
			return err
		}
		last := fmt.Sprint(s.Topic, "-", s.Partitions-1)
		for n, l := range s.logs {
			if int(n) >= s.Partitions || s.Partitions > broker.MaxPartitions || vfs.FitName(last, "") != last {
				return fmt.Errorf("%w: %d for %s", kafka.ErrInvalidPartitions, s.Partitions, l.dir)
			}
			if o.From == o.FS && (within(o.Dir, l.dir) || within(l.dir, path.Join(o.Dir, dirTopics)) ||
				path.Dir(l.dir) == path.Clean(o.Dir)) {
				return fmt.Errorf("%s and the source %s overlap: import into another directory", o.Dir, l.dir)
			}
		}
	}
	return nil
}

func (im *importer) prepare(sources []*Source) error {
	if im.store.Damaged() {
		return fmt.Errorf("%w: the metadata store is damaged; run runnel repair first", kafka.ErrCorrupt)
	}
	topics, err := im.store.Topics()
	if err != nil {
		return err
	}
	taken := map[string]bool{}
	for _, t := range topics {
		taken[strings.ToLower(t.Name)] = true
	}
	for _, s := range sources {
		if taken[strings.ToLower(s.Topic)] {
			return fmt.Errorf("%w: %q", kafka.ErrTopicExists, s.Topic)
		}
		taken[strings.ToLower(s.Topic)] = true
		for n := range s.logs {
			if there, err := exists(im.FS, im.partitionDir(s, n)); there || err != nil {
				return errors.Join(fmt.Errorf("%s is in the way", im.partitionDir(s, n)), err)
			}
		}
	}
	im.ids = im.store.ProducerIDs()
	im.engine, err = im.store.EngineState()
	return err
}

func (im *importer) partitionDir(s *Source, n int32) string {
	return path.Join(im.Dir, dirTopics, fmt.Sprint(s.Topic, "-", n))
}

func (im *importer) topic(s *Source) error {
	t := meta.Topic{Name: s.Topic, ID: newID(), Partitions: s.Partitions}
	if err := im.store.BeginDeletion(t); err != nil {
		return err
	}
	keys := im.store.NewBatch()
	var done []Imported
	for _, n := range slices.Sorted(maps.Keys(s.logs)) {
		c := &logImport{im: im}
		c.Topic, c.Partition = t.Name, n
		if err := c.run(t, s.logs[n]); err != nil {
			for n := range s.logs { // frees the space now; the next engine finishes the deletion
				_, _ = log.Remove(im.FS, im.partitionDir(s, n), t.ID.String())
				_ = im.FS.Remove(im.partitionDir(s, n))
			}
			return err
		}
		keys.SetClosedLog(meta.PartitionID{Topic: t.ID, Partition: n}, c.w.ClosedLog)
		done = append(done, c.Imported)
	}
	keys.PublishTopic(t)
	if err := keys.Commit(true); err != nil {
		return err
	}
	for _, p := range done {
		im.Report(p)
	}
	return nil
}

// A logImport copies one partition.
type logImport struct {
	Imported
	im      *importer
	w       *logWriter
	swapEnd int64    // a compaction's result has replaced the batches below it
	orphans logFiles // indexes without a segment
}

// segments lists the files to read. A .swap is complete, and counts in place of its sources.
func (c *logImport) segments(src sourceLog) (logFiles, error) {
	files, err := listLog(c.im.From, src.dir)
	segments := slices.DeleteFunc(files.with(extLog, extSwap), func(f *file) bool {
		return f.ext == extLog && files.find(f.base, extSwap) != nil
	})
	if err != nil || len(segments) == 0 {
		return nil, errors.Join(fmt.Errorf("%s has no readable .log file", src.dir), err)
	}
	for len(segments) > 1 && segments[1].base <= src.start && segments[0].ext == extLog {
		segments = segments[1:]
	}
	c.orphans = slices.DeleteFunc(files.with(extIndex), func(f *file) bool {
		return files.find(f.base, extLog) != nil || files.find(f.base, extSwap) != nil
	})
	return segments, nil
}

func (c *logImport) run(t meta.Topic, src sourceLog) error {
	segments, err := c.segments(src)
	if err != nil {
		return err
	}
	c.Start = max(src.start, segments[0].base)
	if c.w, err = newLogWriter(c.im.FS, c.im.Dir, t, c.Partition, segments[0].base); err != nil {
		return err
	}
	defer c.w.close()
	for i, f := range segments {
		next := int64(-1)
		if i+1 < len(segments) {
			next = segments[i+1].base
		}
		if err := c.segment(f, next); err != nil {
			return err
		}
	}
	for _, t := range c.w.indexer.OpenTxns() {
		c.OpenTxns++
		if err := c.w.add(marker(t, false, c.w.End)); err != nil {
			return err
		}
	}
	if err := c.w.fill(c.Start); err != nil {
		return err
	}
	c.w.Start, c.End = c.Start, c.w.End
	return c.w.finish()
}

// segment copies f. next is the base of the segment after it, or -1.
func (c *logImport) segment(f *file, next int64) error {
	if err := errors.Join(c.fill(f.base), c.w.seal()); err != nil {
		return err
	}
	c.w.modTime = f.ModTime
	err := withFile(c.im.From, f.path, func(r *reader) error {
		return log.ScanFile(r, f.base, spanEnd(f.base), true, func(s log.Span) error {
			if c.im.Progress != nil {
				c.im.Progress(s.Size)
			}
			if err := errors.Join(c.im.ctx.Err(), r.failed); err != nil || s.Size == 0 {
				return err
			}
			if s.Err == nil {
				return c.batch(f, s)
			}
			zeros, err := r.reserved(s)
			if zeros && max(s.From, c.swapEnd) < next { // compaction leaves gaps, but no zeros
				s.To = next
				return c.corrupt(f, s, errZeros)
			}
			if err = errors.Join(err, r.checkLegacy(s.Pos)); err != nil || zeros {
				return err
			}
			if next >= 0 || s.To >= 0 || errors.Is(s.Err, batch.ErrHeader) {
				return c.corrupt(f, s, s.Err)
			}
			c.TornBytes = s.Size
			return nil
		})
	})
	if f.ext == extSwap {
		c.swapEnd = c.w.End
	}
	return err
}

func (c *logImport) corrupt(f *file, s log.Span, reason error) error {
	return &kafka.CorruptError{
		TopicPartition: kafka.TopicPartition{Topic: c.Topic, Partition: c.Partition},
		From:           s.From, To: s.To, File: f.path, Pos: s.Pos, Reason: reason,
	}
}

// fill closes a gap, unless it is a segment that was not copied. That one may hold abort markers.
func (c *logImport) fill(to int64) error {
	for _, f := range c.orphans {
		if c.w.End <= f.base && f.base < to {
			return c.corrupt(f, log.Span{From: f.base, To: to}, errors.New("the copy lacks the segment of this index"))
		}
	}
	c.Gaps += max(to-c.w.End, 0)
	return c.w.fill(to)
}

func (c *logImport) batch(f *file, s log.Span) (err error) {
	b, im := s.Batch, c.im
	if s.To <= c.swapEnd {
		return nil
	}
	if s.From < c.w.End {
		return c.corrupt(f, s, errors.New("an earlier segment holds these offsets too; was it compacted during the copy?"))
	}
	if err := im.each(b, func(r *batch.Record) {
		if !b.Control() && r.Offset >= c.Start {
			c.Records++
		}
	}); err != nil {
		return c.corrupt(f, s, err)
	}
	if id := b.ProducerID(); im.engine.MayIssue(id) {
		if _, ok := im.producers[id]; !ok {
			if im.producers[id], err = im.ids.Next(); err != nil {
				return err
			}
		}
		b.SetProducerID(im.producers[id])
	}
	b.SetOffset(s.From, 0)
	if err := c.fill(s.From); err != nil {
		return err
	}
	return c.w.add(b)
}
