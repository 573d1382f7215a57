package offline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Repair checks a directory as Check does, and then performs the actions of all findings. It first finishes a repair that was
// interrupted. After an error the directory is as it was, or engines refuse it until Repair has run again.
func Repair(ctx context.Context, o Options) (_ Summary, err error) {
	var report bytes.Buffer
	s := newSurvey(ctx, o)
	s.repairing = true
	s.Report = func(f Finding) {
		fmt.Fprintf(&report, "%v\n\t%s\n", f, f.Action)
		o.Report(f)
	}

	if _, err := s.readRunnel(); err != nil { // before LOCK is created
		if locked := s.checkUnlocked(); errors.Is(locked, kafka.ErrLocked) {
			return Summary{}, locked // a standby's directory is unfinished, but not damaged
		}
		return Summary{}, err
	}
	held, err := lock(s.FS, s.Dir)
	if err != nil {
		return Summary{}, err
	}
	defer func() { err = errors.Join(err, s.close(), held.Close()) }()

	if err := s.resume(); err != nil {
		return s.Summary, err
	}
	before := s.Actions
	if err := s.run(); err != nil || s.Actions == before {
		return s.Summary, err
	}

	work, err := s.newWorkDir()
	if err != nil {
		return s.Summary, err
	}
	if err = s.stage(s.abs(work, dirNew)); err == nil {
		s.keepStagedPrivate(s.abs(work, dirNew))
		err = s.writeJournal(work, &report)
	}
	if err != nil {
		return s.Summary, errors.Join(fmt.Errorf("nothing was changed: %w", err), removeAll(s.FS, s.abs(work)))
	}
	err = s.commit(work)
	return s.Summary, err
}

// String returns the place and the problem.
func (f Finding) String() string {
	place := f.File
	if f.Pos > 0 {
		place += fmt.Sprintf(", byte %d", f.Pos)
	}
	if f.To == f.From+1 {
		place += fmt.Sprintf(", offset %d", f.From)
	} else if f.To > f.From {
		place += fmt.Sprintf(", offsets %d to %d", f.From, f.To-1)
	}
	return place + ": " + f.Problem
}

// stage writes all new files below root, and lists their moves.
func (s *survey) stage(root string) error {
	keys := s.store.NewBatch()
	for id, t := range s.cutTxns {
		keys.MarkUnclean()
		if err := keys.SetTxn(id, t); err != nil {
			return err
		}
	}
	for _, p := range s.rebuild {
		if err := p.stage(root, keys); err != nil {
			return fmt.Errorf("%s: %w", p.tp, err)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.recovered)) {
		t := s.recovered[name]
		keys.PublishTopic(t.Topic)
		for _, n := range slices.Sorted(maps.Keys(t.pieces)) {
			if err := s.stageRecovered(root, t, n, keys); err != nil {
				return err
			}
		}
	}

	if err := keys.Commit(true); err != nil {
		return err
	}
	for _, p := range s.rebuild {
		for _, r := range p.givenUp {
			if err := s.store.SetSkip(p.id, r); err != nil {
				return err
			}
		}
	}
	if s.metaLost {
		if err := s.store.Distrust(s.maxEpoch, s.maxProducer); err != nil {
			return err
		}
	}

	contents, err := s.store.Contents()
	if err != nil {
		return err
	}
	store, err := createStore(s.FS, root, contents)
	if err != nil {
		return err
	}
	s.moves = append(s.moves, datadir.Meta, fileBackup)
	return store.Close()
}

// stage writes the segments that change, and all indexes.
func (p *partition) stage(root string, keys *meta.Batch) error {
	first := p.end
	if len(p.pieces) > 0 {
		first = p.pieces[0].from
	}
	w, err := newLogWriter(p.survey.FS, root, p.topic, p.tp.Partition, first)
	if err != nil {
		return err
	}
	defer w.close()
	if segments := p.files.with(extLog); len(segments) > 0 {
		w.modTime = segments[0].ModTime // retention goes by it where a segment has no records
	}

	kept := map[string]bool{}
	for i, part := range p.pieces {
		if i == 0 || part.segment != p.pieces[i-1].segment {
			if err := w.seal(); err != nil {
				return err
			}
			if part.segment != nil {
				w.modTime = part.segment.ModTime
				w.indexOnly = p.unchanged(part)
				kept[part.segment.Name] = w.indexOnly
			}
		}
		if err := p.writePiece(w, part); err != nil {
			return err
		}
	}

	if err := w.finish(); err != nil {
		return err
	}
	w.Start = p.LogStart
	if len(p.epochs) > 0 {
		w.Epochs = p.epochs
	}
	keys.SetClosedLog(p.id, w.ClosedLog)
	if p.Dirty && !p.survey.engine.Clean {
		keys.MarkDirty(p.id) // so that the next engine learns whether a power cut has taken the end
	}
	return p.listMoves(w.dir, kept)
}

// unchanged reports whether part is a whole segment file that can stay. A file that may not be durable is written again.
func (p *partition) unchanged(part piece) bool {
	f := part.segment
	for offset := range p.overruled {
		if part.from <= offset && offset < part.to {
			return false
		}
	}

	wholeFile := part.source == f && part.size == f.Size && f.ext == extLog
	inPlace := p.survey.renamed[p.tp] == "" && path.Base(f.path) == f.Name
	durable := part.to <= p.durable || f.base < p.activeBase
	return wholeFile && inPlace && durable
}

// writePiece writes the batches of a piece, or fillers for a hole.
func (p *partition) writePiece(w *logWriter, part piece) error {
	if part.hole != nil {
		return w.fill(part.to)
	}
	return p.survey.eachBatch(part, func(b batch.Batch) error {
		replacement := p.overruled[b.BaseOffset()]
		if replacement != nil {
			b = replacement
		}
		if replacement != nil || part.batch != nil { // the repair has made it, so it needs a leader epoch
			epoch, _ := p.epochAt(b.BaseOffset())
			b.SetOffset(b.BaseOffset(), max(epoch, w.epoch()))
		}
		if len(p.epochs) == 0 && b.LeaderEpoch() < w.epoch() {
			// The new store takes its epochs from the log, and they only rise. A lower one would count as damage again.
			b.SetOffset(b.BaseOffset(), w.epoch())
		}
		return w.add(b)
	})
}

// listMoves plans to replace the partition's files with the files in staged, except the segments that are kept.
func (p *partition) listMoves(staged string, kept map[string]bool) error {
	s, dir := p.survey, path.Join(datadir.Topics, p.tp.String())
	if renamed := s.renamed[p.tp] != ""; renamed || len(p.files) == 0 {
		if renamed {
			s.setAside(p.dir)
		}
		s.moves = append(s.moves, dir)
		return nil
	}

	infos, err := s.FS.List(staged)
	if err != nil {
		return err
	}
	for _, entry := range infos {
		kept[entry.Name] = true
		if path.Ext(entry.Name) != extLog {
			oldData, oldErr := readFile(s.FS, s.abs(dir, entry.Name))
			newData, newErr := readFile(s.FS, path.Join(staged, entry.Name))
			same := oldErr == nil && newErr == nil && bytes.Equal(oldData, newData)
			if same && !s.crashed() { // after a crash it may not be durable
				continue
			}
		}
		s.moves = append(s.moves, path.Join(dir, entry.Name))
	}

	for _, f := range p.files {
		if !kept[f.Name] {
			s.setAside(f.path)
		}
	}
	return nil
}

// stageRecovered writes one partition of a recovered topic.
func (s *survey) stageRecovered(root string, t *recoveredTopic, n int32, keys *meta.Batch) error {
	w, err := newLogWriter(s.FS, root, t.Topic, n, 0)
	if err != nil {
		return err
	}
	defer w.close()
	for _, part := range t.pieces[n] {
		if err := s.eachBatch(part, func(b batch.Batch) error {
			b.ClearProducer()
			b.SetOffset(w.End, 0)
			return w.add(b)
		}); err != nil {
			return err
		}
	}
	if err := w.finish(); err != nil {
		return err
	}
	keys.SetClosedLog(meta.PartitionID{Topic: t.ID, Partition: n}, w.ClosedLog)
	s.moves = append(s.moves, path.Join(datadir.Topics, path.Base(w.dir)))
	return nil
}
