package backup

import (
	"errors"
	"hash/crc32"
	"maps"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// fileTables, in the staging directory, holds the tables of the store while that is built.
const fileTables = "tables.tmp"

// memoryDir is the directory of the store in memory.
const memoryDir = "/meta"

// stageMeta durably stages the store, and returns the logs of its topics in order. Pebble works in memory, because it
// may leave files open on a disk that fails, which then cannot be unmounted. Only the tables are too large for that.
func (j *job) stageMeta(snap *meta.Snapshot) (logs []*capturedLog, err error) {
	tables, err := j.dst.FS.Create(j.dst.InStaging(fileTables), 0)
	if err != nil {
		return nil, err
	}

	memory := vfs.NewMemory()
	logs, err = j.buildMeta(snap, memory, tablesFile{tables, j})
	if err == nil {
		err = j.copyMeta(memory)
	}
	if err := errors.Join(err, memory.Close(), tables.Close()); err != nil {
		return nil, err
	}
	return logs, j.dst.FS.Remove(j.dst.InStaging(fileTables))
}

// tablesFile is fileTables. Writing it leaves the engine its space, and ends with the backup.
type tablesFile struct {
	vfs.File
	job *job
}

func (f tablesFile) WriteAt(p []byte, off int64) (int, error) {
	if err := errors.Join(f.job.ctx.Err(), f.job.checkSpace(int64(len(p)))); err != nil {
		return 0, err
	}
	return f.File.WriteAt(p, off)
}

// buildMeta makes the store, and returns the logs of its topics in order. Their ends become their recovery points, so
// later damage to the backup is never taken for a torn tail.
func (j *job) buildMeta(snap *meta.Snapshot, memory vfs.FS, tables vfs.File) (logs []*capturedLog, err error) {
	if err := memory.Mkdir(memoryDir); err != nil {
		return nil, err
	}
	s, err := snap.Create(memory, memoryDir, tables)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()

	state, err := s.EngineState()
	if err != nil {
		return nil, err
	}
	j.list.epoch = state.Incarnation

	topics, err := s.Topics()
	if err != nil {
		return nil, err
	}
	byTopic := map[meta.TopicID][]*capturedLog{}
	for _, id := range slices.SortedFunc(maps.Keys(j.logs), byPartitionNumber) {
		byTopic[id.Topic] = append(byTopic[id.Topic], j.logs[id])
	}
	for _, t := range topics {
		if t.State == meta.Deleting {
			continue
		}
		j.info.Topics++
		j.info.Partitions += t.Partitions
		for _, c := range byTopic[t.ID] {
			if int(c.log.ID().Partition) >= t.Partitions {
				break // added after the instant
			}
			logs = append(logs, c)
			if err := c.setCheckpoints(s); err != nil {
				return nil, err
			}
		}
	}
	return logs, nil
}

func byPartitionNumber(a, b meta.PartitionID) int { return int(a.Partition) - int(b.Partition) }

// setCheckpoints makes the staged store agree with the captured log.
func (c *capturedLog) setCheckpoints(s *meta.Store) error {
	for base, x := range c.image.TxnIndexes() {
		if err := s.SetTxnIndex(c.log.ID(), base, meta.TxnIndex(x), false); err != nil {
			return err
		}
	}
	if end := c.image.End(); end > 0 {
		return s.SetRecoveryPoint(c.log.ID(), end, false)
	}
	return nil
}

// copyMeta durably stages and lists the files of the closed store.
func (j *job) copyMeta(memory vfs.FS) error {
	source := j.src.Dir.Part(datadir.Meta)
	privacy := j.privacyOf(j.src.Dir.Path, source)
	j.restrict(j.dst.InStaging(datadir.Meta), privacy)

	// The files are new, so each is as private as the most private original.
	originals, _ := j.src.Dir.FS.List(source) // an engine that was never written has none
	for _, i := range originals {
		privacy = privacy.And(j.privacyOf(path.Join(source, i.Name)))
	}

	infos, err := memory.List(memoryDir)
	if err != nil {
		return err
	}
	for _, i := range infos {
		if i.Name == datadir.FileLock {
			continue
		}
		if err := j.copyMetaFile(memory, i, privacy); err != nil {
			return err
		}
	}
	return j.dst.FS.SyncDir(j.dst.InStaging(datadir.Meta))
}

// copyMetaFile stages, syncs and lists one file of the store.
func (j *job) copyMetaFile(memory vfs.FS, info vfs.Info, privacy vfs.Privacy) (err error) {
	if err := errors.Join(j.ctx.Err(), j.checkSpace(info.Size)); err != nil {
		return err
	}
	src, err := memory.OpenRead(path.Join(memoryDir, info.Name))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, src.Close()) }()

	name := path.Join(datadir.Meta, info.Name)
	dst, err := j.dst.FS.Create(j.dst.InStaging(name), 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()
	j.restrict(j.dst.InStaging(name), privacy)

	entry := listedFile{size: info.Size}
	_, err = eachChunk(src, 0, info.Size, func(chunk []byte, at int64) error {
		entry.crc = crc32.Update(entry.crc, crc32.IEEETable, chunk)
		_, err := dst.WriteAt(chunk, at)
		return err
	})
	if err != nil {
		return err
	}
	j.list.files[name] = entry
	j.info.Metadata += info.Size
	return dst.Sync()
}
