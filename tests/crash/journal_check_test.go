package crash

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/stream"
)

// What a journalTally counts. The first six are images.
const (
	tallyRecords     = "records only in the journal"
	tallyCommits     = "commits only in the journal"
	tallyTxns        = "transactions only in the journal"
	tallyDeleted     = "records of a deleted topic in the journal"
	tallyOverwritten = "both files overwritten"
	tallyInterrupted = "write-back interrupted"
	tallyRemovals    = "removals"
	tallyPasses      = "compactions"
)

// A journalTally counts what a campaign has exercised. It is safe for concurrent use, and nil counts nothing.
type journalTally struct {
	mu     sync.Mutex
	counts map[string]int64
}

func (t *journalTally) add(what string, n int64) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int64{}
	}
	t.counts[what] += n
}

// has reports whether each of the cases has occurred.
func (t *journalTally) has(cases ...string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !slices.ContainsFunc(cases, func(what string) bool { return t.counts[what] == 0 })
}

func (t *journalTally) coversCuts() bool {
	return t.has(tallyRecords, tallyCommits, tallyTxns, tallyOverwritten, tallyInterrupted, tallyRemovals, tallyPasses)
}

func (t *journalTally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return fmt.Sprint(t.counts)
}

// The layout of a round's header, from docs/dev/format.md.
const (
	roundGenerationAt = 8
	roundLengthAt     = 16
	roundHeaderBytes  = 24
)

// survey counts what an image owes to the journal, by searching its files for what was acknowledged.
func (w *journalModel) survey(im *image) error {
	if w.tally == nil {
		return nil
	}
	_, content, err := readTree(im.disk, engineDir)
	if err != nil || !namesJournal(content[path.Join(engineDir, kindRunnel)]) {
		return err
	}
	var journal, others [][]byte
	var generations []uint32
	for name, data := range content {
		switch {
		case isJournal(name) && len(data) >= roundHeaderBytes:
			journal = append(journal, data)
			generations = append(generations, binary.BigEndian.Uint32(data[roundGenerationAt:]))
		case path.Ext(name) == ".log" || path.Ext(name) == ".sst":
			others = append(others, bytes.TrimRight(data, "\x00"))
		}
	}
	onlyInJournal := func(format string, n int) bool {
		text := fmt.Appendf(nil, format, n)
		has := func(data []byte) bool { return bytes.Contains(data, text) }
		return slices.ContainsFunc(journal, has) && !slices.ContainsFunc(others, has)
	}
	const newest = 8 // older ones are seldom in the journal alone
	cases := map[string]bool{
		tallyOverwritten: len(generations) == 2 && slices.Min(generations) > 2,
		tallyInterrupted: im.Depth > 0 && strings.HasPrefix(im.place, "open"),
	}
	for id := max(0, len(w.Records)-newest); id < len(w.Records); id++ {
		s := &w.Records[id]
		if s.Promise == promiseSynced && onlyInJournal(journalValueFormat, id) {
			cases[tallyRecords] = cases[tallyRecords] || s.At.Topic == journalMany
			cases[tallyDeleted] = cases[tallyDeleted] || s.At.Topic == journalAgain && s.Incarnation < w.Kept
		}
	}
	for n := max(0, len(w.Commits)-newest); n < len(w.Commits); n++ {
		c := &w.Commits[n]
		if c.State == txnCommitted && onlyInJournal(journalCommitFormat, n) {
			cases[tallyTxns] = cases[tallyTxns] || c.Txn
			cases[tallyCommits] = cases[tallyCommits] || !c.Txn
		}
	}
	for what, occurs := range cases {
		if occurs {
			w.tally.add(what, 1)
		}
	}
	return nil
}

// checkNoJournal checks that a directory durably names no journal, and has no file of one. (J9)
func checkNoJournal(disk *vfs.Sim, dir string) error {
	text, err := readWhole(disk.Cut(vfs.Cut{}), path.Join(dir, kindRunnel))
	isPlain := bytes.HasPrefix(text, []byte("runnel 1\n")) || bytes.HasPrefix(text, []byte("runnel 3\nid "))
	if err != nil || !isPlain {
		return fmt.Errorf("J9: RUNNEL of %s is %q, error %v", dir, text, err)
	}
	files, err := disk.List(dir)
	if err != nil || slices.ContainsFunc(files, func(f vfs.Info) bool { return isJournal(f.Name) }) {
		return fmt.Errorf("J9: %s has %v, error %v", dir, files, err)
	}
	return nil
}

// A journalReader reads a crashed directory in another way than by opening it for writing. (J8)
type journalReader struct {
	name string
	read func(ctx context.Context, w *journalModel, disk *vfs.Sim, cut bool) error
}

var journalReaders = []journalReader{
	{"read only", readReadOnly},
	{"check and repair", readRepaired},
	{"dump", readDump},
	{"backup", readBackup},
}

// check changes neither the model nor the image.
func (r journalReader) check(w *journalModel, im *image) error {
	own := w.clone()
	err := r.read(context.Background(), &own, im.disk.Crash(), im.Cut)
	if err == nil {
		return nil
	}
	if w.Lossy && errors.Is(err, stream.ErrStorage) && strings.Contains(err.Error(), "files of a deleted topic") {
		return nil // a failed deletion has left them in the way of the new topic, and only a writer moves them
	}
	return fmt.Errorf("J8: %s: %w", r.name, err)
}

// verifyDir opens a directory and compares it with the model.
func (w *journalModel) verifyDir(ctx context.Context, dir string, o stream.Options, cut bool) error {
	o.MinFree = -1
	eng, err := stream.Open(dir, &o)
	if err != nil {
		return err
	}
	return errors.Join(w.verify(ctx, eng, cut), eng.Close())
}

func checkUnwritten(disk *vfs.Sim) error {
	if disk.Ops() > 0 {
		return fmt.Errorf("F5: %d writes", disk.Ops())
	}
	return nil
}

func readReadOnly(ctx context.Context, w *journalModel, disk *vfs.Sim, cut bool) error {
	return errors.Join(w.verifyDir(ctx, engineDir, *internals.OnFS(disk, stream.Options{ReadOnly: true}), cut), checkUnwritten(disk))
}

func readRepaired(ctx context.Context, w *journalModel, disk *vfs.Sim, cut bool) error {
	found, err := findings(ctx, offline.Check, disk)
	if err != nil || slices.ContainsFunc(found, isDamage) {
		return fmt.Errorf("F7: findings %v, error %v", found, err)
	}
	if err := checkUnwritten(disk); err != nil {
		return err
	}
	if found, err = findings(ctx, offline.Repair, disk); err != nil {
		return err
	}
	for _, f := range found {
		if f.Action != "" {
			w.allowSalvage(f.TopicPartition, cut)
		}
	}
	return w.verifyDir(ctx, engineDir, *internals.OnFS(disk.Cut(vfs.Cut{}), stream.Options{}), true)
}

// allowSalvage lets a repaired partition have the batches after a torn one, which recovery drops. Repair finds them in
// the segment or in the quarantine, so it may also return those that the model has seen a recovery drop.
func (w *journalModel) allowSalvage(tp stream.TopicPartition, cut bool) {
	for id := range w.Records {
		s := &w.Records[id]
		mayBeTorn := cut && s.Promise == promiseWritten
		lost := s.Promise == promiseGone && !s.Refused
		if s.At == tp && (mayBeTorn || lost) {
			s.Promise = promiseNone
		}
	}
}

func readDump(ctx context.Context, w *journalModel, disk *vfs.Sim, _ bool) error {
	dumped := map[string]bool{}
	d := offline.Dumper{FS: disk, Entry: func(offline.Entry) error { return nil }, Record: func(r *batch.Record) error {
		dumped[string(r.Value)] = true
		return nil
	}}
	if _, err := d.Dump(ctx, engineDir, func(topic string, _ int32) bool { return topic == journalMany }); err != nil {
		return err
	}
	for id, s := range w.Records {
		if s.At.Topic == journalMany && s.Promise == promiseSynced && !dumped[string(s.value(id))] {
			return fmt.Errorf("record %d is missing: %+v", id, s)
		}
	}
	return checkUnwritten(disk)
}

func readBackup(ctx context.Context, w *journalModel, disk *vfs.Sim, cut bool) error {
	const backup = "/backup"
	eng, err := stream.Open(engineDir, internals.OnFS(disk, stream.Options{ReadOnly: true}))
	if err != nil {
		return err
	}
	if err := errors.Join(eng.Backup(ctx, backup), eng.Close(), checkNoJournal(disk, backup)); err != nil {
		return err
	}
	return w.verifyDir(ctx, backup, *internals.OnFS(disk.Cut(vfs.Cut{}), stream.Options{}), cut)
}
