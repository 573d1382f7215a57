package offline

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"path"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// A logWriter writes a partition's directory: sealed segments with their indexes, a snapshot, and an empty active
// segment. So an engine never appends to a file that was sealed before.
type logWriter struct {
	meta.ClosedLog
	fs      vfs.FS
	dir     string
	indexer *log.Indexer

	// The current segment.
	base, size int64
	modTime    time.Time
	indexOnly  bool // its file exists elsewhere
	file       vfs.File
	out        *bufio.Writer
}

// newLogWriter begins a log at offset start, in the engine's directory root. The caller defers close.
func newLogWriter(fsys vfs.FS, root string, t meta.Topic, n int32, start int64) (*logWriter, error) {
	config, err := broker.ParseConfig(t.Config)
	if err != nil {
		return nil, err
	}
	tp := kafka.TopicPartition{Topic: t.Name, Partition: n}
	w := &logWriter{
		Start: start, End: start, TxnIndexes: map[int64]meta.TxnIndex{},
		fs: fsys, dir: path.Join(root, datadir.Topics, tp.String()), out: bufio.NewWriterSize(nil, 256<<10),
		indexer: log.NewIndexer(log.Options{TopicPartition: tp, TopicID: t.ID.String(), Settings: config.Settings}),
	}
	if err := makeDirs(fsys, root, path.Join(datadir.Topics, tp.String())); err != nil {
		return nil, err
	}
	if err := writeFiles(fsys, w.dir, map[string][]byte{fileMetadata: metadataText(t.ID)}); err != nil {
		return nil, err
	}
	return w, fsys.SyncDir(w.dir)
}

// add appends a batch that begins at w.End.
func (w *logWriter) add(b batch.Batch) (err error) {
	if b.BaseOffset() != w.End {
		return fmt.Errorf("%s: offset %d where %d is due", w.dir, b.BaseOffset(), w.End)
	}

	full := w.size+int64(len(b)) > log.MaxSegmentBytes || b.LastOffset() >= spanEnd(w.base)
	if full && !w.indexOnly {
		if err := w.seal(); err != nil {
			return err
		}
	}
	if w.size == 0 { // the batch begins a segment
		w.base = w.End
		if !w.indexOnly {
			if w.file, err = w.fs.Create(path.Join(w.dir, offsetName(w.base, extLog)), 0); err != nil {
				return err
			}
			w.out.Reset(io.NewOffsetWriter(w.file, 0))
		}
	}

	if len(w.Epochs) == 0 || b.LeaderEpoch() > w.epoch() {
		w.Epochs = append(w.Epochs, meta.Epoch{Epoch: b.LeaderEpoch(), Start: w.End})
	}
	w.indexer.Add(b)
	w.size += int64(len(b))
	w.End = b.LastOffset() + 1
	if !w.indexOnly {
		_, err = w.out.Write(b)
	}
	return err
}

// epoch is the highest leader epoch so far.
func (w *logWriter) epoch() int32 {
	if len(w.Epochs) == 0 {
		return 0
	}
	return w.Epochs[len(w.Epochs)-1].Epoch
}

// fill appends fillers, which are batches without records, up to offset to.
func (w *logWriter) fill(to int64) (err error) {
	const maxGap = 4096 * maxSpan // each maxSpan offsets take a segment
	if to-w.End > maxGap {
		return fmt.Errorf("%w: the gap from offset %d to %d is too large to fill; is a file misnamed?",
			kafka.ErrCorrupt, w.End, to)
	}
	for w.End < to && err == nil {
		err = w.add(batch.Filler(nil, w.End, min(to, spanEnd(w.End)), w.epoch()))
	}
	return err
}

// seal ends the current segment, if it has a batch.
func (w *logWriter) seal() error {
	if w.size == 0 {
		return nil
	}
	if w.file != nil {
		err := errors.Join(w.out.Flush(), w.fs.SetModTime(w.file.Name(), w.modTime), w.file.Sync(), w.close())
		if err != nil {
			return err
		}
	}

	files, txns := w.indexer.Seal()
	if txns != nil {
		w.TxnIndexes[w.base] = meta.TxnIndex(*txns)
	}
	w.size = 0
	w.indexOnly = false
	return writeFiles(w.fs, w.dir, files)
}

// finish makes the log complete and durable.
func (w *logWriter) finish() error {
	if err := w.seal(); err != nil {
		return err
	}
	if err := writeFiles(w.fs, w.dir, map[string][]byte{
		offsetName(w.End, extLog): nil, offsetName(w.End, extSnapshot): w.indexer.Snapshot(w.End),
	}); err != nil {
		return err
	}
	return w.fs.SyncDir(w.dir)
}

func (w *logWriter) close() (err error) {
	if w.file != nil {
		err = w.file.Close()
		w.file = nil
	}
	return err
}

// marker returns the marker that ends t at offset.
func marker(t log.OpenTxn, commit bool, offset int64) batch.Batch {
	b := batch.Marker{Commit: commit}.Seal(nil, t.ProducerID, t.Epoch, t.Time)
	b.SetOffset(offset, 0)
	return b
}
