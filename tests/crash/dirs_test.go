package crash

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var newDirs = flag.String("newdirs", "",
	"name of a version of the format, such as v2: TestOldDirectories first makes its directories anew in testdata/dirs")

// oldDirs holds one archive for each format version. An archive contains oldWant and the directories of viewDirs, with
// extra data.
const (
	oldDirs   = "testdata/dirs"
	oldWant   = "want.json"
	oldBackup = "backup" // a backup of "closed", in newer archives
)

const (
	oldNamed  = "named"  // of a named producer
	oldPacked = "packed" // a compressed batch of each codec
	oldName   = "source"
	oldLast   = 20 // the last sequence of the named producer
)

// An oldPart is what a partition of a directory holds.
type oldPart struct {
	Start   int64
	Records []oldRecord
}

type oldRecord struct {
	Offset, Timestamp int64
	Key, Hash         string // the hash covers key, value and headers
}

// compacted reports whether got is a valid compaction of p: a subset that includes the last record of each key.
func (p oldPart) compacted(got oldPart) bool {
	last := map[string]oldRecord{}
	for _, r := range p.Records {
		last[r.Key] = r
	}
	for _, r := range got.Records {
		if !slices.Contains(p.Records, r) {
			return false
		}
		if last[r.Key] == r {
			delete(last, r.Key)
		}
	}
	return len(last) == 0 && got.Start == p.Start
}

func oldTPs() []stream.TopicPartition {
	return append(viewTPs(), part(oldNamed, 0), part(oldPacked, 0), part(viewEmpty, 2))
}

// Directories of earlier versions open read-only and for writing, after any kind of shutdown. Records, log starts,
// committed offsets, sequences, static members and queues are unchanged, and writing continues after them. (F15)
func TestOldDirectories(t *testing.T) {
	if *newDirs != "" {
		makeOldDirs(t, filepath.Join(oldDirs, *newDirs+archiveExt))
	}
	archives, err := filepath.Glob(filepath.Join(oldDirs, "*"+archiveExt))
	if err != nil || len(archives) == 0 {
		t.Fatalf("there are no old directories: %v", err)
	}
	for _, name := range archives {
		home := t.TempDir()
		if err := unpack(name, home); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		text, err := os.ReadFile(filepath.Join(home, oldWant))
		want := map[string]map[string]oldPart{}
		if err == nil {
			err = json.Unmarshal(text, &want)
		}
		if err != nil || len(want) == 0 {
			t.Fatalf("%s: %v", name, err)
		}
		version := strings.TrimSuffix(filepath.Base(name), archiveExt)
		for _, how := range slices.Sorted(maps.Keys(want)) {
			t.Run(version+"/"+how, func(t *testing.T) {
				dir := filepath.Join(home, how)
				if how == oldBackup || how == oldJournal {
					restoreAndUpdateOld(t, dir, want[how], version)
				}
				openOld(t, dir, want[how], version)
			})
		}
		if numberOfArchive(t, version) >= firstWithJobTable {
			t.Run(version+"/"+oldJobTable, func(t *testing.T) { openOldJobTable(t, filepath.Join(home, oldJobTable)) })
		}
		if numberOfArchive(t, version) >= firstWithWorkflows {
			t.Run(version+"/"+oldWorkflows, func(t *testing.T) { openOldWorkflows(t, filepath.Join(home, oldWorkflows)) })
		}
		if numberOfArchive(t, version) >= firstWithLeases {
			t.Run(version+"/"+oldLeases, func(t *testing.T) { openOldLeases(t, filepath.Join(home, oldLeases)) })
		}
		if numberOfArchive(t, version) >= firstWithSuccession {
			t.Run(version+"/"+oldSuccession, func(t *testing.T) { openOldSuccession(t, filepath.Join(home, oldSuccession)) })
		}
		if numberOfArchive(t, version) >= firstWithRecovery {
			t.Run(version+"/"+oldRecovery, func(t *testing.T) { openOldRecovery(t, filepath.Join(home, oldRecovery)) })
		}
		if numberOfArchive(t, version) >= firstWithKinds {
			t.Run(version+"/"+oldKinds, func(t *testing.T) { openOldKinds(t, filepath.Join(home, oldKinds)) })
		}
		if numberOfArchive(t, version) >= firstWithAdditions {
			t.Run(version+"/"+oldAdditions, func(t *testing.T) { openOldAdditions(t, filepath.Join(home, oldAdditions)) })
		}
		if numberOfArchive(t, version) >= firstWithSubscriptions {
			t.Run(version+"/"+oldSubscriptions, func(t *testing.T) { openOldSubscriptions(t, filepath.Join(home, oldSubscriptions)) })
		}
		if numberOfArchive(t, version) >= firstWithSagas {
			t.Run(version+"/"+oldSagas, func(t *testing.T) { openOldSagas(t, filepath.Join(home, oldSagas)) })
		}
		if numberOfArchive(t, version) >= firstWithProcessor {
			t.Run(version+"/"+oldProcessor, func(t *testing.T) { openOldProcessor(t, filepath.Join(home, oldProcessor)) })
		}
		if numberOfArchive(t, version) >= firstWithTime {
			t.Run(version+"/"+oldTime, func(t *testing.T) { openOldTime(t, filepath.Join(home, oldTime)) })
		}
		if numberOfArchive(t, version) >= firstWithImports {
			t.Run(version+"/"+oldImports, func(t *testing.T) { openOldImports(t, filepath.Join(home, oldImports)) })
		}
		if numberOfArchive(t, version) >= firstWithShards {
			t.Run(version+"/"+oldShards, func(t *testing.T) { openOldShards(t, filepath.Join(home, oldShards)) })
		}
		if numberOfArchive(t, version) >= firstWithForward {
			t.Run(version+"/"+oldForward, func(t *testing.T) { openOldForward(t, filepath.Join(home, oldForward)) })
		}
		if numberOfArchive(t, version) >= firstWithBounds {
			t.Run(version+"/"+oldBounds, func(t *testing.T) { openOldBounds(t, filepath.Join(home, oldBounds)) })
		}
		if numberOfArchive(t, version) >= firstWithKeyBound {
			t.Run(version+"/"+oldKeyBound, func(t *testing.T) { openOldKeyBound(t, filepath.Join(home, oldKeyBound)) })
		}
		if numberOfArchive(t, version) >= firstWithCleaning {
			t.Run(version+"/"+oldCleaning, func(t *testing.T) { openOldCleaning(t, filepath.Join(home, oldCleaning)) })
		}
		if numberOfArchive(t, version) >= firstWithDeletions {
			t.Run(version+"/"+oldDeletions, func(t *testing.T) { openOldDeletions(t, filepath.Join(home, oldDeletions)) })
		}
		if numberOfArchive(t, version) >= firstWithHeld {
			t.Run(version+"/"+oldHeld, func(t *testing.T) { openOldHeld(t, filepath.Join(home, oldHeld)) })
		}
		if numberOfArchive(t, version) >= firstWithAgain {
			t.Run(version+"/"+oldAgain, func(t *testing.T) { openOldAgain(t, filepath.Join(home, oldAgain), 2*time.Minute, false) })
		}
		if numberOfArchive(t, version) >= firstWithWaivers {
			t.Run(version+"/"+oldWaivers, func(t *testing.T) { openOldWaivers(t, filepath.Join(home, oldWaivers)) })
		}
		if numberOfArchive(t, version) >= firstWithPages {
			t.Run(version+"/"+oldPages, func(t *testing.T) { openOldPages(t, filepath.Join(home, oldPages)) })
		}
		if numberOfArchive(t, version) >= firstWithRemote {
			t.Run(version+"/"+oldRemote, func(t *testing.T) { openOldRemote(t, filepath.Join(home, oldRemote)) })
		}
	}
}

// restoreAndUpdateOld checks the restore of a directory. Of a backup, it also updates a copy from the restore.
func restoreAndUpdateOld(t *testing.T, backup string, want map[string]oldPart, version string) {
	how := filepath.Base(backup)
	restored, updated := filepath.Join(t.TempDir(), how), filepath.Join(t.TempDir(), how)
	if _, err := stream.Restore(t.Context(), backup, restored, stream.BackupOptions{}); err != nil {
		t.Fatalf("F15: %v", err)
	}
	if how == oldBackup {
		eng := openAt(t, restored, stream.Options{ReadOnly: true})
		err := errors.Join(os.CopyFS(updated, os.DirFS(backup)), eng.Backup(t.Context(), updated), eng.Close())
		if err != nil {
			t.Fatalf("F15: %v", err)
		}
		openOld(t, updated, want, version)
	}
	openOld(t, restored, want, version)
}

func openOld(t *testing.T, dir string, want map[string]oldPart, version string) {
	queues := !slices.Contains(beforeQueues, version)
	killed := filepath.Base(dir) != "closed" && filepath.Base(dir) != oldBackup
	for _, o := range []stream.Options{{ReadOnly: true}, {MinFree: -1}, {MinFree: -1}} {
		o.Events.Corrupt = func(err *stream.CorruptError) { t.Errorf("F15: %v", err) }
		eng, err := stream.Open(dir, &o)
		if err != nil {
			t.Fatalf("F15: open, read only %t: %v", o.ReadOnly, err)
		}
		got, err := oldParts(hangContext(t), eng)
		if err != nil {
			t.Errorf("F15: read only %t: %v", o.ReadOnly, err)
		}
		for tp := range want {
			if same := fmt.Sprint(got[tp]) == fmt.Sprint(want[tp]); !same &&
				(tp != viewCompacted+"-0" || o.ReadOnly || !want[tp].compacted(got[tp])) {
				t.Errorf("F15: read only %t: %s holds\n%v\nwant\n%v", o.ReadOnly, tp, got[tp], want[tp])
			}
		}
		if len(got) != len(want) {
			t.Errorf("F15: %d partitions, want %d", len(got), len(want))
		}
		wantCommit(t, eng)
		if queues {
			wantOldMember(t, eng)
			wantOldQueue(t, eng)
		}
		if hasOldJobs(version) {
			wantOldJobs(t, eng, killed)
		}
		if err := eng.Close(); err != nil {
			t.Error(err)
		}
	}
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	appendToOld(t, eng, want)
	if queues {
		resumeOldQueue(t, eng, killed)
	}
	if hasOldJobs(version) {
		resumeOldJobs(t, eng)
	}
	if err := eng.Close(); err != nil {
		t.Error(err)
	}
}

func wantCommit(t *testing.T, eng *stream.Engine) {
	t.Helper()
	ctx, tp := hangContext(t), part(viewKept, 0)
	c := kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{Group: viewGroup, ManualCommit: true, MaxWait: -1}))(t)
	got, err := c.Committed(ctx, tp)
	if o, ok := got[tp]; err != nil || !ok || o.Offset != viewCommit {
		t.Errorf("F15: the committed offset is %+v, %v", got, err)
	}
	if err := c.Close(ctx); err != nil {
		t.Error(err)
	}
}

// appendToOld appends to each partition. The named producer sends both a duplicate and a new record.
func appendToOld(t *testing.T, eng *stream.Engine, want map[string]oldPart) {
	ctx := hangContext(t)
	named, err := eng.NewProducer(ctx, stream.ProducerConfig{Name: oldName, Partitioner: stream.ManualPartitioner()})
	kit.Check(t, err)
	if last, err := named.LastSequence(ctx, part(oldNamed, 0)); err != nil || last != oldLast {
		t.Errorf("F15: the last sequence is %d, %v", last, err)
	}
	r := stream.Record{Topic: oldNamed, Value: []byte("again"), Sequence: oldLast}
	if rc, err := named.ProduceSync(ctx, &r); err != nil || !rc.Duplicate {
		t.Errorf("F15: the last record, sent again, got %+v, %v", rc, err)
	}
	if err := named.Close(ctx); err != nil {
		t.Error(err)
	}
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	kit.Check(t, err)
	for _, tp := range oldTPs() {
		next := int64(0)
		if rs := want[tp.String()].Records; len(rs) > 0 {
			next = rs[len(rs)-1].Offset + 1
		}
		rc, err := p.ProduceSync(ctx, &stream.Record{
			Topic: tp.Topic, Partition: tp.Partition, Key: []byte("new"), Value: []byte("new"),
		})
		if err != nil || rc.Offset != next {
			t.Errorf("F15: a new record of %v got %+v, %v, want offset %d", tp, rc, err, next)
		}
		rs, err := readFrom(ctx, eng, tp, next)
		if err != nil || len(rs) != 1 || string(rs[0].Value) != "new" {
			t.Errorf("F15: after the old records of %v: %v, %v", tp, rs, err)
		}
	}
	if err := p.Close(ctx); err != nil {
		t.Error(err)
	}
}

// oldParts reads everything.
func oldParts(ctx context.Context, eng *stream.Engine) (map[string]oldPart, error) {
	all := map[string]oldPart{}
	starts, err := eng.Admin().StartOffsets(ctx, oldTPs()...)
	if err != nil {
		return all, err
	}
	for _, tp := range oldTPs() {
		got, _, err := drain(ctx, eng, []stream.TopicPartition{tp}, stream.ConsumerConfig{Reset: stream.ResetEarliest})
		if err != nil {
			return all, err
		}
		p := oldPart{Start: starts[tp].Offset}
		for _, r := range got[tp] {
			h := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", r.Key, r.Value, r.Headers))
			p.Records = append(p.Records, oldRecord{r.Offset, r.Timestamp.UnixMilli(), string(r.Key), fmt.Sprintf("%x", h[:8])})
		}
		all[tp.String()] = p
	}
	return all, nil
}

// makeOldDirs creates directories and archives them with their expected contents.
func makeOldDirs(t *testing.T, archive string) {
	home := t.TempDir()
	want := map[string]map[string]oldPart{}
	dirs := viewDirs(t, home, fillOld, fillOldMember, fillOldQueue, fillOldJobs)
	dirs[oldBackup] = filepath.Join(home, oldBackup)
	closed := openAt(t, dirs["closed"], stream.Options{ReadOnly: true})
	kit.Check(t, errors.Join(closed.Backup(t.Context(), dirs[oldBackup]), closed.Close()))
	for how, dir := range dirs {
		if how == "short" { // not created by an engine
			kit.Check(t, os.RemoveAll(dir))
			continue
		}
		eng := kit.Must(stream.Open(dir, &stream.Options{ReadOnly: true}))(t)
		kit.Must(viewOf(t, eng))(t)
		got, err := oldParts(hangContext(t), eng)
		kit.Check(t, errors.Join(err, eng.Close()))
		if n := len(got[oldPacked+"-0"].Records); n != 5*len(oldCodecs) || len(got[oldNamed+"-0"].Records) != oldLast {
			t.Fatalf("%s: %v", how, got)
		}
		want[how] = got
	}
	want[oldJournal] = makeOldJournalDir(t, filepath.Join(home, oldJournal))
	makeOldJobTableDir(t, filepath.Join(home, oldJobTable))
	makeOldWorkflowDir(t, filepath.Join(home, oldWorkflows))
	makeOldRemoteDirs(t, filepath.Join(home, oldRemote))
	makeOldLeaseDirs(t, filepath.Join(home, oldLeases))
	makeOldSuccessionDir(t, filepath.Join(home, oldSuccession))
	makeOldRecoveryDir(t, filepath.Join(home, oldRecovery))
	makeOldKindsDir(t, filepath.Join(home, oldKinds))
	makeOldAdditionsDir(t, filepath.Join(home, oldAdditions))
	makeOldSubscriptionsDir(t, filepath.Join(home, oldSubscriptions))
	makeOldSagasDir(t, filepath.Join(home, oldSagas))
	makeOldProcessorDir(t, filepath.Join(home, oldProcessor))
	makeOldHeldDir(t, filepath.Join(home, oldHeld))
	makeOldAgainDir(t, filepath.Join(home, oldAgain))
	makeOldWaiversDir(t, filepath.Join(home, oldWaivers))
	makeOldTimeDir(t, filepath.Join(home, oldTime))
	makeOldImportsDir(t, filepath.Join(home, oldImports))
	makeOldShardsDir(t, filepath.Join(home, oldShards))
	makeOldForwardDir(t, filepath.Join(home, oldForward))
	makeOldDeletionsDir(t, filepath.Join(home, oldDeletions))
	makeOldBoundsDir(t, filepath.Join(home, oldBounds))
	makeOldKeyBoundDir(t, filepath.Join(home, oldKeyBound))
	makeOldCleaningDir(t, filepath.Join(home, oldCleaning))
	makeOldPagesDirs(t, filepath.Join(home, oldPages))
	text, err := json.Marshal(want)
	if err == nil {
		err = os.WriteFile(filepath.Join(home, oldWant), text, 0o644)
	}
	if err == nil {
		err = os.MkdirAll(oldDirs, 0o755)
	}
	if err == nil {
		err = pack(home, archive)
	}
	kit.Check(t, err)
}

var oldCodecs = []batch.Codec{batch.Gzip, batch.Snappy, batch.LZ4, batch.Zstd}

// fillOld adds the extra data: records of a named producer, and compressed batches.
func fillOld(t *testing.T, eng *stream.Engine) {
	ctx := hangContext(t)
	createTopic(t, eng, oldNamed, stream.TopicConfig{})
	createTopic(t, eng, oldPacked, stream.TopicConfig{})
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Name: oldName}))(t)
	for n := int64(1); n <= oldLast; n++ {
		r := stream.Record{
			Topic: oldNamed, Value: fmt.Appendf(nil, "number %d", n), Sequence: n,
			Timestamp: time.UnixMilli(1_800_000_000_000 + n),
			Headers:   []stream.Header{{Key: "h", Value: []byte{byte(n)}}},
		}
		kit.Must(p.ProduceSync(ctx, &r))(t)
	}
	kit.Check(t, p.Close(ctx))
	tp := part(oldPacked, 0)
	pt := kit.Must(internals.Broker(eng).Catalog.Partition(tp))(t)
	life, err := pt.Log()
	kit.Check(t, err)
	for _, codec := range oldCodecs {
		var b batch.Builder
		b.Reset(nil)
		for i := range int64(5) {
			b.Append(1_800_000_000_000+i, fmt.Appendf(nil, "key %d", i), fmt.Appendf(nil, "%v %s",
				codec, strings.Repeat("value ", 50)), nil)
		}
		packed, err := batch.NewCompressor(codec, 0).Compress(nil, b.Seal(batch.NoProducer()))
		if err != nil || packed.Codec() != codec {
			t.Fatalf("%v: %v", codec, err)
		}
		kit.Must(life.Append(packed))(t)
	}
	kit.Check(t, life.WaitDurable(ctx, life.EndOffset()))
}

const archiveExt = ".tar.gz"

// pack writes a directory into an archive.
func pack(dir, archive string) (err error) {
	f, err := os.Create(archive)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	z, err := gzip.NewWriterLevel(f, gzip.BestCompression)
	if err != nil {
		return err
	}
	w := tar.NewWriter(z)
	err = filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, name)
		if err != nil || rel == "." {
			return err
		}
		h := &tar.Header{Name: filepath.ToSlash(rel), Mode: 0o644, Typeflag: tar.TypeReg}
		if d.IsDir() {
			h.Typeflag, h.Mode = tar.TypeDir, 0o755
			return w.WriteHeader(h)
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		h.Size, h.ModTime = info.Size(), info.ModTime()
		if err := w.WriteHeader(h); err != nil {
			return err
		}
		in, err := os.Open(name)
		if err != nil {
			return err
		}
		_, err = io.Copy(w, in)
		return errors.Join(err, in.Close())
	})
	return errors.Join(err, w.Close(), z.Close())
}

// unpack extracts an archive that pack wrote.
func unpack(archive, dir string) (err error) {
	f, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	z, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if !filepath.IsLocal(h.Name) {
			return fmt.Errorf("name %q", h.Name)
		}
		name := filepath.Join(dir, filepath.FromSlash(h.Name))
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(name, 0o755)
		} else {
			err = unpackFile(r, h, name)
		}
		if err != nil {
			return err
		}
	}
}

func unpackFile(r io.Reader, h *tar.Header, name string) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(h.Size), copySparsely(f, r), f.Close(), os.Chtimes(name, h.ModTime, h.ModTime))
}

// copySparsely leaves holes for blocks of zeros. The directory of a killed engine consists mostly of reserved space.
func copySparsely(to io.WriterAt, from io.Reader) error {
	var block, zeros [16 << 10]byte
	for at := int64(0); ; at += int64(len(block)) {
		n, err := io.ReadFull(from, block[:])
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if bytes.Equal(block[:n], zeros[:n]) {
			continue
		}
		if _, err := to.WriteAt(block[:n], at); err != nil {
			return err
		}
	}
}
