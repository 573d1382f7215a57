package broker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// SkipCorrupt durably gives up the damaged records in offsets [from, to). Readers then skip them without an error. A
// partition that has lost its end can be opened again once the whole loss is given up. Offsets are not reused.
func (p *Partition) SkipCorrupt(from, to int64) error {
	if from < 0 || to <= from {
		return fmt.Errorf("%s: %w: [%d,%d) is not a valid offset range", p.tp, kafka.ErrOffsetOutOfRange, from, to)
	}
	if err := p.b.beginWriteCall(); err != nil {
		return err
	}
	defer p.b.endCall()
	if p.t.Deleted() {
		return p.DeletedError()
	}
	if err := p.abortCutTxns(to); err != nil {
		return err
	}
	if err := p.skip(meta.Range{From: from, To: to}); err != nil {
		return err
	}
	p.clearDamage()
	f, err := p.ensureOpen()
	if err != nil {
		return err
	}
	f.l.Skip(log.Range{From: from, To: to})
	p.b.queues.LogChanged(p.tp, to)
	p.watchers.wake()
	return nil
}

func (p *Partition) skip(r meta.Range) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.b.meta.SetSkip(p.id, r); err != nil {
		return err
	}
	p.mu.err = nil
	return nil
}

func (p *Partition) skips() ([]log.Range, error) {
	rs, err := p.b.meta.Skips(p.id)
	out := make([]log.Range, len(rs))
	for i, r := range rs {
		out[i] = log.Range(r)
	}
	return out, err
}

// Verifier looks for damage in the directory of an open broker.
type Verifier struct{ b *Broker }

// Verify reads everything and calls report for each damage, one call at a time. An error means that the check is
// incomplete. If another engine holds the directory lock, the metadata cannot be read, and the error is
// kafka.ErrLocked.
func (v *Verifier) Verify(ctx context.Context, report func(*kafka.CorruptError)) error {
	var locked error
	if v.b.lockedByOther {
		locked = fmt.Errorf("metadata: %w", kafka.ErrLocked)
	} else if err := v.verifyMeta(ctx, report); err != nil {
		return err
	}
	for _, t := range v.b.Catalog.sortedTopics() {
		for _, p := range t.UsedPartitions() {
			if err := p.verify(ctx, report); err != nil && !t.Deleted() {
				return err
			}
		}
	}
	return errors.Join(v.b.Backups.verifyBackup(ctx, report), v.verifyQuarantine(ctx, report), locked)
}

func (p *Partition) verify(ctx context.Context, report func(*kafka.CorruptError)) error {
	f, err := p.Log()
	if lost, ok := errors.AsType[*kafka.CorruptError](err); ok {
		if isMetaDamage(lost) { // say which records could not be verified
			named := *lost
			named.TopicPartition, named.From = p.tp, 0
			lost = &named
		}
		report(lost)
		return nil
	}
	if err != nil {
		return err
	}
	return f.verify(ctx, report)
}

func (f *LogHandle) verify(ctx context.Context, report func(*kafka.CorruptError)) error {
	return f.explainClosed(f.l.Verify(ctx, func(d *kafka.CorruptError) {
		if f.losesRecords(d) {
			f.p.markDamaged(d)
		}
		report(d)
	}))
}

// losesRecords reports whether damage affects records that have not been given up.
func (f *LogHandle) losesRecords(d *kafka.CorruptError) bool {
	return d.From < d.To && !f.l.Skipped(d.From, d.To)
}

func (v *Verifier) verifyMeta(ctx context.Context, report func(*kafka.CorruptError)) error {
	found, err := v.findMetaDamage(ctx)
	for _, damage := range found {
		report(damage)
	}
	return err
}

// findMetaDamage verifies the store and returns its damage. It calls no code of the application, because Close waits for it.
func (v *Verifier) findMetaDamage(ctx context.Context) ([]*kafka.CorruptError, error) {
	if err := v.b.beginCall(); err != nil {
		return nil, err
	}
	defer v.b.endCall()
	found, err := v.b.meta.Verify(ctx)
	if err == nil {
		err = v.b.repair.restoreMeta()
	}
	if errors.Is(err, kafka.ErrCorrupt) {
		return append(found, &kafka.CorruptError{From: -1, To: -1, File: v.b.o.metaDir(), Reason: err}), nil
	}
	return found, err
}

// verifyQuarantine logs every file in the quarantine, and reports the files that may hold records. It does not report a file with only
// a torn batch: any crash can leave one, and programs treat each report as damage.
func (v *Verifier) verifyQuarantine(ctx context.Context, report func(*kafka.CorruptError)) error {
	return log.ListQuarantine(ctx, v.b.o.FS, path.Join(v.b.o.Dir, datadir.Quarantine), func(q log.Quarantined) {
		v.b.o.Logger.Info("file in quarantine", "file", q.File, "whole_batches", q.Batches, "records", q.Records)
		reason := fmt.Errorf("%w: %d whole batches with %d records", kafka.ErrQuarantined, q.Batches, q.Records)
		if q.Err != nil {
			reason = fmt.Errorf("%w, and then: %w", reason, q.Err)
		} else if q.Batches == 0 {
			return
		}
		report(&kafka.CorruptError{
			TopicPartition: q.TopicPartition, From: q.Offset, To: q.Offset, File: q.File, Reason: reason,
		})
	})
}

// RelativePath returns the path of a file within the engine's directory.
func (v *Verifier) RelativePath(file string) string {
	return strings.TrimPrefix(file, path.Clean(v.b.o.Dir)+"/")
}

// LooksTorn reports whether a power cut explains an invalid file that was not synced: it lacks whole sectors.
func LooksTorn(data []byte) bool {
	const sector = 512
	for s := range slices.Chunk(data, sector) {
		if bytes.Count(s, []byte{0}) == len(s) {
			return true
		}
	}
	return len(data)%sector == 0
}

// IsTornHint reports whether a finding of Verify is an index or a snapshot that a crash may have torn.
func (v *Verifier) IsTornHint(d *kafka.CorruptError) bool {
	if d.Topic == "" || d.From != d.To || v.b.epoch.Load() == 0 || errors.Is(d, kafka.ErrQuarantined) {
		return false
	}
	f, err := v.b.o.FS.OpenRead(d.File)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	defer f.Close()
	data, err := io.ReadAll(io.NewSectionReader(f, 0, f.Size()))
	return err == nil && LooksTorn(data)
}
