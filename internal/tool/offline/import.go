package offline

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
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

// An importer is one call of Import.
type importer struct {
	ImportOptions
	decoder
	ctx            context.Context
	store          *meta.Store
	engine         meta.EngineState
	producerIDs    *meta.ProducerIDs
	newProducerIDs map[int64]int64 // new ids for those that could collide
}

// Import creates a topic with default settings for each source, and the directory if it is missing. It stops at the first topic that
// fails, and leaves nothing of that topic.
//
// Errors: kafka.ErrTopicExists, before any topic is imported; kafka.ErrLocked; kafka.ErrUnsupported for an old message format;
// kafka.ErrCorrupt for damage other than a torn last batch; the errors of the file systems.
func Import(ctx context.Context, o ImportOptions, sources []*Source) (err error) {
	if err := checkSources(o, sources); err != nil {
		return err
	}
	existed, err := exists(o.FS, path.Join(o.Dir, datadir.FileRunnel))
	if err != nil {
		return err
	}

	// An engine creates or recovers the directory, and removes what an interrupted import has left.
	eng, err := stream.Open(o.Dir, internals.OnFS(o.FS, stream.Options{}))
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
	if !existed { // a new directory is as private as its sources
		for _, source := range sources {
			for _, src := range source.logs {
				_ = vfs.Restrict(o.FS, o.Dir, src.privacy(o.From)) // if it fails, the partitions are still restricted
			}
		}
	}

	im := &importer{ImportOptions: o, ctx: ctx, newProducerIDs: map[int64]int64{}}
	metaDir := path.Join(o.Dir, datadir.Meta)
	if im.store, err = meta.Open(meta.Options{FS: o.FS, Dir: metaDir, CacheID: o.FS.CacheID(metaDir)}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, im.store.Close()) }()
	if err := im.prepare(sources); err != nil {
		return err
	}

	for _, source := range sources {
		if err := im.importTopic(source); err != nil {
			return fmt.Errorf("cannot import %s: %w", source.Topic, err)
		}
	}
	return nil
}

// checkSources refuses invalid names and partition counts, and sources that overlap the target directory.
func checkSources(o ImportOptions, sources []*Source) error {
	within := func(name, dir string) bool { return strings.HasPrefix(path.Clean(name)+"/", path.Clean(dir)+"/") }
	for _, source := range sources {
		if err := kafka.CheckTopicName(source.Topic); err != nil {
			return err
		}
		if err := broker.CheckPartitionCount(source.Partitions); err != nil {
			return fmt.Errorf("topic %s: %w", source.Topic, err)
		}
		last := fmt.Sprint(source.Topic, "-", source.Partitions-1)
		for n, src := range source.logs {
			if int(n) >= source.Partitions || vfs.FitName(last, "") != last {
				return fmt.Errorf("%w: %d for %s", kafka.ErrInvalidPartitions, source.Partitions, src.dir)
			}
			overlaps := within(o.Dir, src.dir) || within(src.dir, path.Join(o.Dir, datadir.Topics)) ||
				path.Dir(src.dir) == path.Clean(o.Dir)
			if o.From == o.FS && overlaps {
				return fmt.Errorf("%s and the source %s overlap: import into another directory", o.Dir, src.dir)
			}
		}
	}
	return nil
}

// prepare checks that the names of all topics and their directories are free, and reads the state of the engine.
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
	for _, source := range sources {
		if taken[strings.ToLower(source.Topic)] {
			return fmt.Errorf("%w: %q", kafka.ErrTopicExists, source.Topic)
		}
		taken[strings.ToLower(source.Topic)] = true
		for n := range source.logs {
			if there, err := exists(im.FS, im.partitionDir(source, n)); there || err != nil {
				return errors.Join(fmt.Errorf("%s is in the way", im.partitionDir(source, n)), err)
			}
		}
	}

	im.producerIDs = im.store.ProducerIDs()
	im.engine, err = im.store.EngineState()
	return err
}

func (im *importer) partitionDir(source *Source, n int32) string {
	return path.Join(im.Dir, datadir.Topics, fmt.Sprint(source.Topic, "-", n))
}

// importTopic copies all partitions of a source, then publishes the topic. Until then it is a pending deletion, so the
// next engine removes what a crash has left.
func (im *importer) importTopic(source *Source) error {
	t := meta.Topic{Name: source.Topic, ID: newID(), Partitions: source.Partitions}
	if err := im.store.BeginDeletion(t); err != nil {
		return err
	}

	keys := im.store.NewBatch()
	var done []Imported
	for _, n := range slices.Sorted(maps.Keys(source.logs)) {
		job := &logImport{importer: im}
		job.Topic = t.Name
		job.Partition = n
		if err := job.run(t, source.logs[n]); err != nil {
			for n := range source.logs { // frees the space now; the next engine finishes the deletion
				_, _ = log.Remove(im.FS, im.partitionDir(source, n), t.ID.String())
				_ = im.FS.Remove(im.partitionDir(source, n))
			}
			return err
		}
		keys.SetClosedLog(meta.PartitionID{Topic: t.ID, Partition: n}, job.writer.ClosedLog)
		done = append(done, job.Imported)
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
	importer *importer
	writer   *logWriter
	swapEnd  int64    // a compaction's result has replaced the batches below it
	orphans  logFiles // indexes without a segment
}

// listSegments lists the files to read. A .swap is complete, and counts in place of its sources.
func (job *logImport) listSegments(src sourceLog) (logFiles, error) {
	files, err := listLog(job.importer.From, src.dir)
	segments := slices.DeleteFunc(files.with(extLog, extSwap), func(f *file) bool {
		return f.ext == extLog && files.find(f.base, extSwap) != nil
	})
	if err != nil || len(segments) == 0 {
		return nil, errors.Join(fmt.Errorf("%s has no readable .log file", src.dir), err)
	}

	// Skip the segments that lie wholly below the log start.
	for len(segments) > 1 && segments[1].base <= src.start && segments[0].ext == extLog {
		segments = segments[1:]
	}
	job.orphans = slices.DeleteFunc(files.with(extIndex), func(f *file) bool {
		return files.find(f.base, extLog) != nil || files.find(f.base, extSwap) != nil
	})
	return segments, nil
}

// run copies the segments, aborts the transactions that they leave open, and makes the new log durable.
func (job *logImport) run(t meta.Topic, src sourceLog) error {
	segments, err := job.listSegments(src)
	if err != nil {
		return err
	}
	job.Start = max(src.start, segments[0].base)
	if job.writer, err = newLogWriter(job.importer.FS, job.importer.Dir, t, job.Partition, segments[0].base); err != nil {
		return err
	}
	defer job.writer.close()

	privacy := src.privacy(job.importer.From)
	keepPrivate(job.importer.FS, job.writer.dir, privacy) // before it has records
	defer keepPrivate(job.importer.FS, job.writer.dir, privacy)

	for i, f := range segments {
		next := int64(-1)
		if i+1 < len(segments) {
			next = segments[i+1].base
		}
		if err := job.copySegment(f, next); err != nil {
			return err
		}
	}

	for _, t := range job.writer.indexer.OpenTxns() {
		job.OpenTxns++
		if err := job.writer.add(marker(t, false, job.writer.End)); err != nil {
			return err
		}
	}

	if err := job.writer.fill(job.Start); err != nil {
		return err
	}
	job.writer.Start = job.Start
	job.End = job.writer.End
	return job.writer.finish()
}

// copySegment copies f. next is the base of the segment after it, or -1.
func (job *logImport) copySegment(f *file, next int64) error {
	if err := errors.Join(job.fillGap(f.base), job.writer.seal()); err != nil {
		return err
	}
	job.writer.modTime = f.ModTime
	err := withFile(job.importer.From, f.path, func(r *reader) error {
		return log.ScanFile(r, f.base, spanEnd(f.base), true, func(span log.Span) error {
			if job.importer.Progress != nil {
				job.importer.Progress(span.Size)
			}
			if err := errors.Join(job.importer.ctx.Err(), r.failed); err != nil || span.Size == 0 {
				return err
			}
			if span.Err == nil {
				return job.copyBatch(f, span)
			}

			// Invalid bytes are tolerated only as reserved space, or as a torn batch at the end of the last segment.
			zeros, err := r.isReserved(span)
			if zeros && max(span.From, job.swapEnd) < next { // compaction leaves gaps, but no zeros
				span.To = next
				return job.corrupt(f, span, errZeros)
			}
			if err = errors.Join(err, r.checkLegacy(span.Pos)); err != nil || zeros {
				return err
			}
			if next >= 0 || span.To >= 0 || errors.Is(span.Err, batch.ErrHeader) {
				return job.corrupt(f, span, span.Err)
			}
			job.TornBytes = span.Size
			return nil
		})
	})
	if f.ext == extSwap {
		job.swapEnd = job.writer.End
	}
	return err
}

func (job *logImport) corrupt(f *file, span log.Span, reason error) error {
	return &kafka.CorruptError{
		Topic: job.Topic, Partition: job.Partition,
		From: span.From, To: span.To, File: f.path, Pos: span.Pos, Reason: reason,
	}
}

// fillGap writes fillers up to the offset to, for offsets that compaction has removed. It fails if an index shows that the offsets
// belong to a segment that is missing from the copy, since that segment may hold abort markers.
func (job *logImport) fillGap(to int64) error {
	for _, f := range job.orphans {
		if job.writer.End <= f.base && f.base < to {
			return job.corrupt(f, log.Span{From: f.base, To: to}, errors.New("the copy lacks the segment of this index"))
		}
	}
	job.Gaps += max(to-job.writer.End, 0)
	return job.writer.fill(to)
}

// copyBatch appends a valid batch with leader epoch 0. If the store could issue the batch's producer id to another producer, the batch
// gets a new id.
func (job *logImport) copyBatch(f *file, span log.Span) (err error) {
	b, im := span.Batch, job.importer
	if span.To <= job.swapEnd {
		return nil
	}
	if span.From < job.writer.End {
		reason := errors.New("an earlier segment holds these offsets too; was it compacted during the copy?")
		return job.corrupt(f, span, reason)
	}

	if err := im.eachRecord(b, func(r *batch.Record) {
		if !b.Control() && r.Offset >= job.Start {
			job.Records++
		}
	}); err != nil {
		return job.corrupt(f, span, err)
	}

	if id := b.ProducerID(); im.engine.MayIssue(id) {
		if _, ok := im.newProducerIDs[id]; !ok {
			if im.newProducerIDs[id], err = im.producerIDs.Next(); err != nil {
				return err
			}
		}
		b.SetProducerID(im.newProducerIDs[id])
	}

	b.SetOffset(span.From, 0)
	if err := job.fillGap(span.From); err != nil {
		return err
	}
	return job.writer.add(b)
}
