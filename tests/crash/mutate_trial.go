package crash

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// An outcome classifies the effect of a mutation.
type outcome string

const (
	outSame    outcome = "same"    // nothing changed
	outError   outcome = "error"   // an explicit error says what cannot be read
	outPrefix  outcome = "prefix"  // a log was truncated above its recovery point, as after a power cut
	outSwapped outcome = "foreign" // files were swapped, so a partition holds another's records
	outMeta    outcome = "meta"    // the metadata store silently lost its latest writes
)

// A mutationImage is a golden directory and a mutation of it.
type mutationImage struct {
	Golden   *golden
	Mutation mutation
	Seed     uint64 // selects the queries

	disk *vfs.Sim // without the damage
}

// A mutationTrial is the check of one damaged directory.
type mutationTrial struct {
	*mutationImage
	kind    string // of the damaged file
	disk    *vfs.Sim
	content map[string][]byte // of all files, after the damage
	ev      trialEvents

	out   outcome
	notes []string // observed effects
}

// trialEvents are the events that the engine reported.
type trialEvents struct {
	sync.Mutex
	cuts    []tailCut
	strays  map[string]string // old path to new path
	clamped map[stream.TopicPartition]int64
}

type tailCut struct {
	tp     stream.TopicPartition
	end, n int64
	file   string
}

// check damages the directory and compares what the engine returns with the original contents.
func (im *mutationImage) check(ctx context.Context) (t *mutationTrial, err error) {
	err = catchPanic(func() error {
		t, err = im.runTrial(ctx, (*mutationTrial).inspect)
		return err
	})
	if err != nil && t != nil && t.mayForget() {
		lost := err
		err = catchPanic(func() error {
			t, err = im.runTrial(ctx, (*mutationTrial).inspectPrefix)
			return err
		})
		if err == nil {
			t.out = outMeta
			t.note(strings.SplitN(lost.Error(), ":", 2)[0] + " not kept")
		}
	}
	return t, err
}

func (im *mutationImage) runTrial(
	ctx context.Context, look func(*mutationTrial, context.Context) error,
) (*mutationTrial, error) {
	t := &mutationTrial{mutationImage: im, disk: im.disk.Crash(), out: outSame, kind: im.Golden.kind(im.Mutation.Name)}
	t.ev.strays, t.ev.clamped = map[string]string{}, map[stream.TopicPartition]int64{}
	if err := im.Mutation.applyTo(t.disk); err != nil {
		return t, fmt.Errorf("the damage cannot be done: %w", err)
	}
	var err error
	if _, t.content, err = readTree(t.disk, engineDir); err != nil {
		return t, err
	}
	return t, look(t, ctx)
}

// kind is kindOf for a path in the directory.
func (g *golden) kind(name string) string {
	return kindOf(name, slices.ContainsFunc(g.tree, func(f treeFile) bool { return f.Name == name && f.Dir }))
}

func (t *mutationTrial) note(s string) {
	if !slices.Contains(t.notes, s) {
		t.notes = append(t.notes, s)
	}
}

// raiseOutcome keeps the more severe outcome: outError outranks outSame.
func (t *mutationTrial) raiseOutcome(o outcome) {
	if t.out == outSame || o == outSwapped || t.out == outError && o == outPrefix {
		t.out = o
	}
}

func (t *mutationTrial) open() (*stream.Engine, error) {
	return openQuiet(t.disk, stream.Events{
		TailCut: func(tp stream.TopicPartition, end, n int64, file string) {
			t.ev.Lock()
			defer t.ev.Unlock()
			t.ev.cuts = append(t.ev.cuts, tailCut{tp, end, n, file})
		},
		StrayDirectory: func(from, to string) {
			t.ev.Lock()
			defer t.ev.Unlock()
			t.ev.strays[from] = to
		},
		OffsetClamped: func(_ string, tp stream.TopicPartition, _, to int64) {
			t.ev.Lock()
			defer t.ev.Unlock()
			t.ev.clamped[tp] = to
		},
	})
}

// inspect opens the engine twice. The first run only reads, and no byte of a log may change. The second must return the
// same results and accept appends. (F7)
func (t *mutationTrial) inspect(ctx context.Context) error {
	first, err := t.visit(ctx, nil)
	if err != nil {
		return fmt.Errorf("%w (first open)", err)
	}
	if err := t.checkBytes(); err != nil {
		return err
	}
	if _, err = t.visit(ctx, first); err != nil {
		return fmt.Errorf("%w (second open)", err)
	}
	return nil
}

// answers are the results of one run of the engine.
type answers struct {
	refused string
	parts   map[stream.TopicPartition]partAnswer
}

// visit opens the engine, runs all queries and closes it. Given an earlier run's results, it also compares and appends.
func (t *mutationTrial) visit(ctx context.Context, before *answers) (_ *answers, err error) {
	eng, err := t.open()
	if err != nil {
		a := &answers{refused: errorKind(err)}
		if !t.mayRefuse() || a.refused == "" || before != nil && before.refused == "" {
			return nil, fmt.Errorf("F7: open: %w", err)
		}
		t.raiseOutcome(outError)
		t.note("open: " + a.refused)
		return a, nil
	}
	defer func() {
		if cerr := eng.Close(); cerr != nil && err == nil {
			err = fmt.Errorf("F7: close: %w", cerr)
		}
	}()
	if before != nil && before.refused != "" {
		return nil, fmt.Errorf("F7: the second open succeeds, the first was %s", before.refused)
	}
	a := &answers{parts: map[stream.TopicPartition]partAnswer{}}
	infos, err := eng.Admin().Topics(ctx)
	if err != nil || len(infos) != len(t.Golden.Want.Topics) {
		return nil, fmt.Errorf("A10: %d topics of %d are there, error %v", len(infos), len(t.Golden.Want.Topics), err)
	}
	for _, info := range infos {
		if w := t.Golden.Want.Topics[info.Name]; info.Partitions != w.Partitions || w.Partitions == 0 {
			return nil, fmt.Errorf("A10: topic %s has %d partitions, not %d", info.Name, info.Partitions, w.Partitions)
		}
	}
	for _, tp := range t.Golden.Want.partitions() {
		v := t.view(tp)
		if a.parts[tp], err = v.ask(ctx, eng); err != nil {
			return nil, fmt.Errorf("%w, in %v", err, tp)
		}
	}
	if err := t.askNames(ctx, eng, a); err != nil {
		return nil, err
	}
	if before == nil {
		return a, nil
	}
	for tp, is := range a.parts {
		if was := before.parts[tp]; is.String() != was.String() {
			return nil, fmt.Errorf("F7: %v gave %v, and now %v", tp, was, is)
		}
		if err := t.view(tp).checkAppend(ctx, eng, is); err != nil {
			return nil, fmt.Errorf("%w, in %v", err, tp)
		}
	}
	return a, nil
}

// mayForget reports whether the metadata store may have silently lost its latest writes. The store treats damage at the
// end of its log as a torn tail, and accepts an older manifest under the name of the newest.
func (t *mutationTrial) mayForget() bool {
	return t.kind == kindWAL || t.kind == kindManifest && (t.Mutation.Op == opSwap || t.Mutation.Op == opCopy)
}

// mayRefuse reports whether Open may fail because the damage is not confined to one partition.
func (t *mutationTrial) mayRefuse() bool {
	return ofMeta(t.kind) && t.kind != kindLockFile || t.kind == kindRunnel
}

// errorKind returns the name of an explicit error, or "" for any other.
func errorKind(err error) string {
	switch {
	case errors.Is(err, stream.ErrCorrupt):
		return "ErrCorrupt"
	case errors.Is(err, stream.ErrUnsupported):
		return "ErrUnsupported"
	case errors.Is(err, stream.ErrMetaFailed):
		return "ErrMetaFailed"
	}
	return ""
}

// checkBytes checks that the engine left the log files unchanged, with two exceptions. A tail may be truncated if it
// was zero or is quarantined, and a whole file may be quarantined or set aside. (A8)
func (t *mutationTrial) checkBytes() error {
	_, now, err := readTree(t.disk, engineDir)
	if err != nil {
		return err
	}
	for name, was := range t.content {
		if path.Ext(name) != kindLog && path.Ext(name) != kindSwap || strings.HasPrefix(name, engineDir+"/meta/") ||
			t.Golden.replaced(name) {
			continue
		}
		dir := path.Dir(name)
		if strings.HasSuffix(dir, "-delete") || t.endsAgain(dir) {
			continue
		}
		if to, ok := t.ev.strays[dir]; ok {
			name = path.Join(to, path.Base(name))
		}
		is, there := now[name]
		if !there {
			is, there = now[strings.TrimSuffix(name, kindSwap)]
		}
		cut := was[min(len(is), len(was)):]
		switch {
		case path.Ext(name) == kindSwap && quarantined(now, was): // its source segments still exist
		case !bytes.HasPrefix(was, is):
			return fmt.Errorf("A8: %s was changed", name)
		case len(bytes.Trim(cut, "\x00")) > 0 && !quarantined(now, cut):
			return fmt.Errorf("A8: %d bytes of %s are gone (there is a file: %t), and not in the quarantine",
				len(cut), name, there)
		}
	}
	return nil
}

// endsAgain reports whether the engine may have appended markers to a directory's logs. Transactions can appear open in
// damaged segments of the ledger, including segments that were swapped into the directory.
func (t *mutationTrial) endsAgain(dir string) bool {
	return t.view(ledgerTP).hit && slices.ContainsFunc(t.Mutation.paths(), func(name string) bool {
		return touches(name, dir)
	})
}

// replaced reports whether a segment may be removed: a complete .swap file replaces it, or its base offset is before
// the log start.
func (g *golden) replaced(name string) bool {
	for tp, p := range g.Parts {
		if base, err := strconv.ParseInt(strings.TrimSuffix(path.Base(name), kindLog), 10, 64); err == nil &&
			dirOf(tp) == path.Dir(name) && base < p.Start {
			return true
		}
	}
	swaps := slices.ContainsFunc(g.tree, func(f treeFile) bool {
		return path.Dir(f.Name) == path.Dir(name) && path.Ext(f.Name) == kindSwap
	})
	if !swaps || path.Ext(name) != kindLog {
		return false
	}
	for tp, p := range g.Parts {
		if dirOf(tp) == path.Dir(name) {
			return !slices.ContainsFunc(p.Batches, func(b goldenBatch) bool { return b.File == name })
		}
	}
	return false
}

// quarantined reports whether the quarantine holds the bytes, ignoring trailing zeros.
func quarantined(now map[string][]byte, b []byte) bool {
	b = bytes.TrimRight(b, "\x00")
	for name, q := range now {
		if path.Base(path.Dir(name)) == "quarantine" && bytes.Equal(bytes.TrimRight(q, "\x00"), b) {
			return true
		}
	}
	return false
}
