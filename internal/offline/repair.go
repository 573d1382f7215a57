package offline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/meta"
)

// Repair is Check, and then performs the actions of all findings. It first finishes a repair that was interrupted.
// After an error the directory is as it was, or refuses engines until Repair has run again.
func Repair(ctx context.Context, o Options) (_ Summary, err error) {
	var report bytes.Buffer
	s := newSurvey(ctx, o)
	s.Report = func(f Finding) {
		fmt.Fprintf(&report, "%v\n\t%s\n", f, f.Action)
		o.Report(f)
	}
	if _, err := s.readRunnel(); err != nil { // before LOCK is created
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
		err = s.writeJournal(work, &report)
	}
	if err != nil {
		return s.Summary, errors.Join(fmt.Errorf("nothing was changed: %w", err), removeAll(s.FS, s.abs(work)))
	}
	err = s.commit(work)
	return s.Summary, err
}

// String gives the place and the problem.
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
	if s.unclean {
		keys.MarkUnclean()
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
	s.moves = append(s.moves, dirMeta, fileBackup)
	return store.Close()
}

// stage writes the segments that change, and all indexes.
func (p *partition) stage(root string, keys *meta.Batch) error {
	first := p.end
	if len(p.pieces) > 0 {
		first = p.pieces[0].from
	}
	w, err := newLogWriter(p.s.FS, root, p.topic, p.tp.Partition, first)
	if err != nil {
		return err
	}
	defer w.close()
	if segments := p.files.with(extLog); len(segments) > 0 {
		w.modTime = segments[0].ModTime // retention goes by it where a segment has no records
	}
	kept := map[string]bool{}
	for i, c := range p.pieces {
		if i == 0 || c.segment != p.pieces[i-1].segment {
			if err := w.seal(); err != nil {
				return err
			}
			if c.segment != nil {
				w.modTime, w.indexOnly = c.segment.ModTime, p.unchanged(c)
				kept[c.segment.Name] = w.indexOnly
			}
		}
		if err := p.writePiece(w, c); err != nil {
			return err
		}
	}
	if err := w.finish(); err != nil {
		return err
	}
	if w.Start = p.LogStart; len(p.epochs) > 0 {
		w.Epochs = p.epochs
	}
	keys.SetClosedLog(p.id, w.ClosedLog)
	return p.listMoves(w.dir, kept)
}

// unchanged reports whether c is a whole segment file that can stay. One that may not be durable is written again.
func (p *partition) unchanged(c piece) bool {
	f := c.segment
	for offset := range p.overruled {
		if c.from <= offset && offset < c.to {
			return false
		}
	}
	return c.source == f && c.size == f.Size && f.ext == extLog && p.s.renamed[p.tp] == "" &&
		path.Base(f.path) == f.Name && (c.to <= p.durable || f.base < p.active)
}

func (p *partition) writePiece(w *logWriter, c piece) error {
	if c.hole != nil {
		return w.fill(c.to)
	}
	return p.s.eachBatch(c, func(b batch.Batch) error {
		m := p.overruled[b.BaseOffset()]
		if m != nil {
			b = m
		}
		if m != nil || c.batch != nil {
			epoch, _ := p.epochAt(b.BaseOffset())
			b.SetOffset(b.BaseOffset(), max(epoch, w.epoch()))
		}
		return w.add(b)
	})
}

// listMoves replaces the partition's files with those in staged, except the segments that are kept.
func (p *partition) listMoves(staged string, kept map[string]bool) error {
	s, dir := p.s, path.Join(dirTopics, p.tp.String())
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
	for _, i := range infos {
		kept[i.Name] = true
		if path.Ext(i.Name) != extLog {
			was, err1 := readFile(s.FS, s.abs(dir, i.Name))
			is, err2 := readFile(s.FS, path.Join(staged, i.Name))
			if err1 == nil && err2 == nil && bytes.Equal(was, is) && !s.crashed() { // after a crash it may not be durable
				continue
			}
		}
		s.moves = append(s.moves, path.Join(dir, i.Name))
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
	for _, c := range t.pieces[n] {
		if err := s.eachBatch(c, func(b batch.Batch) error {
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
	s.moves = append(s.moves, path.Join(dirTopics, path.Base(w.dir)))
	return nil
}
