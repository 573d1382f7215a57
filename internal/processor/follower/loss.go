package follower

import (
	"context"
	"errors"
	"io/fs"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// This file keeps a load from spoiling a cache that has more than the log.

// GivenUp is the offset after the last one that a state topic has lost to a repair or a deletion of records, or 0.
type GivenUp int64

// FindGivenUp reads no record of a healthy topic. Only an engine can tell, so it returns 0 on a cluster.
func FindGivenUp(ctx context.Context, c stream.Client, name string) (GivenUp, error) {
	engine := internals.EngineOf(c)
	if engine == nil {
		return 0, nil
	}
	b := internals.Broker(engine)
	partition, err := b.Catalog.Partition(stream.TopicPartition{Topic: kafka.StateTopicPrefix + name})
	if err != nil {
		return 0, err
	}
	end, err := b.Verifier.GivenUpEnd(ctx, partition)
	return GivenUp(end), err
}

// IsAfter reports whether commits may be lost after the checkpoint at an offset, which is -1 if there is none. No digest shows that.
func (g GivenUp) IsAfter(checkpoint int64) bool {
	if checkpoint < 0 {
		return g > 0
	}
	marker := checkpoint + 1 // a repair has written it again, or else the checkpoint would not count
	return int64(g) > marker+1
}

// keepIfLossAhead sets a copy of the open cache aside if the topic has lost records that the cache has not had yet. Reading on may
// then spoil the last state that is whole.
func (s *Store) keepIfLossAhead(ctx context.Context) error {
	own := s.mark
	if s.source.IsReader || s.dir.isInMemory || own.Checkpoint.Digest.Keys == 0 {
		return nil
	}
	givenUp, _ := FindGivenUp(ctx, s.source.Client, s.source.Name) // the load meets any error too
	if !givenUp.IsAfter(own.Offset) || !s.dir.fitsTwice() {
		return nil
	}
	last, err := s.source.Last(ctx)
	if err != nil || last.Offset <= own.Offset || last.Checkpoint.Origin == own.Checkpoint.ID {
		return err
	}
	if err := s.setAside(own, last, stale("the log has lost records after its checkpoint")); err != nil {
		return err
	}

	disk, name := s.dir.fs, s.dir.base+stateSuffix
	if _, err := disk.Stat(name); errors.Is(err, fs.ErrNotExist) {
		if err := copyFiles(context.WithoutCancel(ctx), disk, name, disk, s.dir.base+keptSuffix); err != nil {
			return s.rebuild(own.TopicID, err)
		}
	}
	if s.cache, err = s.dir.open(stateSuffix); err != nil {
		return err
	}
	return s.readMark(own.TopicID)
}

// importAhead means that a reader has stopped before an import.
type importAhead struct{ saved form.Saved }

func (*importAhead) Error() string { return "an import has replaced the state" }

// passImport lets the next reader read into an import, if that has finished and its file has saved what the cache has. Errors:
// fault.ErrImporting; errStale.
func (f *Follower) passImport(ctx context.Context, saved form.Saved) error {
	f.Close()
	last, err := f.source.Last(ctx)
	switch own := f.store.mark.Checkpoint; {
	case err != nil:
		return err
	case last.Checkpoint.IsImporting:
		return f.source.errImporting()
	case own.Digest.Keys > 0 && !saved.Covers(own):
		return stale("a file that was no whole export of its state has been imported")
	}
	f.passedImportAt = f.store.mark.Checkpoint.ID
	return nil
}
