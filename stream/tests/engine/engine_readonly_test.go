package engine_test

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// snapshotDir describes every file below dir: name, size, time of last change and content.
func snapshotDir(t testing.TB, dir string) string {
	t.Helper()
	var b strings.Builder
	kit.Check(t, filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			fmt.Fprintln(&b, name)
			return err
		}
		info := kit.Must(os.Stat(name))(t) // on Windows d.Info may be out of date
		fmt.Fprintln(&b, name, info.Size(), info.ModTime().UnixNano(), sha256.Sum256(kit.Must(os.ReadFile(name))(t)))
		return nil
	}))
	return b.String()
}

// copyTree copies a directory that an engine has open, as kill -9 would leave it.
func copyTree(t testing.TB, dir string) string {
	t.Helper()
	to := t.TempDir()
	kit.Check(t, livedir.Copy(to, dir))
	return to
}

func openReadOnly(t testing.TB, dir string) *stream.Engine {
	t.Helper()
	eng := kit.Must(stream.Open(dir, &stream.Options{ReadOnly: true}))(t)
	t.Cleanup(func() { rig.Report(t, eng.Close()) })
	return eng
}

// A read-only open shows the records and committed offsets and changes no byte, after a clean or unclean shutdown (F5).
func TestReadOnlyWritesNothing(t *testing.T) {
	dir := t.TempDir()
	eng := kit.Must(stream.Open(dir, nil))(t)
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{Partitions: 2, SegmentBytes: 1024}))
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "gone", stream.TopicConfig{}))
	rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
	rig.Fill(t, eng, rig.TP("gone", 0), 0, 10)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, Topics: []string{"a"}})
	kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 40}}))
	kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "gone"))
	killed := copyTree(t, dir)
	kit.Check(t, eng.Close())
	for what, dir := range map[string]string{"closed": dir, "killed": killed} {
		before := snapshotDir(t, dir)
		eng := openReadOnly(t, dir)
		kit.Eq(t, what, rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 100))
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}})
		kit.Eq(t, what+": committed", rig.Committed(t, c, rig.TP("a", 0)), 40)
		kit.Eq(t, what+": from the committed offset on", rig.Poll(t, c, 1000), rig.Numbers(40, 100))
		kit.Eq(t, what+": topics", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 1)
		a := eng.Admin()
		_, err := eng.NewProducer(t.Context(), stream.ProducerConfig{})
		for name, err := range map[string]error{
			"NewProducer": err, "Commit": c.Commit(t.Context()),
			"CreateTopic": a.CreateTopic(t.Context(), "b", stream.TopicConfig{}), "DeleteTopic": a.DeleteTopic(t.Context(), "a"),
			"AddPartitions": a.AddPartitions(t.Context(), "a", 9), "AlterTopic": a.AlterTopic(t.Context(), "a", nil),
			"DeleteRecords": a.DeleteRecords(t.Context(), map[stream.TopicPartition]int64{rig.TP("a", 0): 1}),
			"SkipCorrupt":   eng.SkipCorrupt(t.Context(), rig.TP("a", 0), 0, 1),
		} {
			kit.Is(t, err, stream.ErrReadOnly)
			if err == nil {
				t.Error(name)
			}
		}
		kit.Check(t, eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Errorf("%s: %v", what, d) }))
		kit.Check(t, c.Close(t.Context()))
		kit.Check(t, eng.Close())
		kit.Eq(t, what+": directory", snapshotDir(t, dir), before)
	}
}

// With a live writer, a read-only engine sees new records, and segments removed by retention are out of range. Calls
// that need the metadata store return ErrLocked.
func TestReadOnlyBesideAWriter(t *testing.T) {
	dir := t.TempDir()
	eng := kit.Must(stream.Open(dir, nil))(t)
	defer eng.Close()
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{Partitions: 3, SegmentBytes: 1024}))
	rig.Fill(t, eng, rig.TP("a", 1), 0, 50)
	ro := openReadOnly(t, dir)
	c := rig.NewConsumer(t, ro, stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: 10 * time.Millisecond})
	kit.Check(t, c.Assign(rig.TP("a", 1)))
	var got []string
	for next := 50; next <= 500; next += 50 {
		for len(got) < next {
			got = append(got, rig.Poll(t, c, 1000)...)
		}
		kit.Eq(t, "records", got, rig.Numbers(0, next))
		rig.Fill(t, eng, rig.TP("a", 1), next, next+50)
	}
	kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{rig.TP("a", 1): 500}))
	for len(got) < 550 {
		got = append(got, rig.Poll(t, c, 1000)...)
	}
	kit.Eq(t, "records", got, rig.Numbers(0, 550))
	kit.Check(t, c.Seek(rig.TP("a", 1), 0))
	kit.Eq(t, "first record that is left", rig.Poll(t, c, 1)[0] >= "100", true)
	g := rig.NewConsumer(t, ro, stream.ConsumerConfig{Group: "g"})
	_, err := g.Committed(t.Context(), rig.TP("a", 1))
	kit.Is(t, err, stream.ErrLocked)
	kit.Check(t, g.Close(t.Context()))
	kit.Check(t, c.Close(t.Context()))
}

// A read-only open creates nothing if the directory is missing or holds no engine.
func TestReadOnlyMakesNothing(t *testing.T) {
	dir := t.TempDir()
	for _, d := range []string{dir, filepath.Join(dir, "missing")} {
		if _, err := stream.Open(d, &stream.Options{ReadOnly: true}); err == nil {
			t.Fatal("it could be opened")
		}
	}
	kit.Eq(t, "files", len(kit.Must(os.ReadDir(dir))(t)), 0)
}

// A read-only engine lists the same transactions and producers as the writer did, even after kill -9, and changes no
// byte. While the writer runs, producers are listed from the logs, and listing transactional ids returns ErrLocked.
func TestReadOnlyListsTransactionsAndProducers(t *testing.T) {
	dir := t.TempDir()
	eng := kit.Must(stream.Open(dir, nil))(t)
	rig.Create(t, eng, "a", 3)
	rig.Fill(t, eng, rig.TP("a", 2), 0, 3)
	tx := rig.Begin(t, rig.TxnProducer(t, eng, "done"))
	rig.Put(t, tx, rig.TP("a", 1), "committed")
	kit.Check(t, tx.Commit(t.Context()))
	kit.Check(t, eng.Close())
	eng = kit.Must(stream.Open(dir, nil))(t)
	defer eng.Close()
	tx = rig.Begin(t, rig.TxnProducer(t, eng, "open"))
	rig.Put(t, tx, rig.TP("a", 0), "open")
	rig.Put(t, tx, rig.TP("a", 1), "open")
	rig.Put(t, tx, rig.TP("a", 1), "open")

	// ignore times that the writer measures with its own clock
	transactions := func(eng *stream.Engine) []stream.TxnInfo {
		all := kit.Must(eng.Admin().Transactions(t.Context()))(t)
		for i := range all {
			kit.Eq(t, all[i].State+" has a start", !all[i].Started.IsZero(), all[i].State == "Ongoing")
			all[i].Started = time.Time{}
		}
		return all
	}
	producers := func(eng *stream.Engine) []stream.ProducerInfo {
		return kit.Must(eng.Admin().Producers(t.Context()))(t)
	}
	ids, writers := transactions(eng), producers(eng)
	kit.Eq(t, "open transactions", ids[1].Partitions, []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 1)})
	kit.Eq(t, "producers", len(writers), 4)

	beside := openReadOnly(t, dir)
	kit.Eq(t, "producers, beside the engine", producers(beside), writers)
	_, err := beside.Admin().Transactions(t.Context())
	kit.Is(t, err, stream.ErrLocked)

	killed := copyTree(t, dir)
	before := snapshotDir(t, killed)
	after := openReadOnly(t, killed)
	kit.Eq(t, "transactions", transactions(after), ids)
	kit.Eq(t, "producers", producers(after), writers)
	kit.Eq(t, "producers of one partition", kit.Must(after.Admin().Producers(t.Context(), rig.TP("a", 0)))(t),
		writers[:1])
	kit.Eq(t, "directory", snapshotDir(t, killed), before)
}

// A long poll of a read-only engine sees soon what another engine appends (F5).
func TestReadOnlyPollSeesWhatAnotherEngineAppends(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{})
		g.Write(a, 1, 0)
		ro := kit.Must(stream.Open("/data", internals.OnFS(g.FS, stream.Options{ReadOnly: true})))(t)
		c := rig.NewConsumer(t, ro, stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: time.Hour})
		kit.Check(t, c.Assign(a))
		kit.Eq(t, "records", len(kit.Must(c.Poll(t.Context(), 10))(t)), 1)
		written := make(chan struct{})
		from := time.Now()
		go func() {
			defer close(written)
			time.Sleep(time.Minute)
			g.Write(a, 1, 0)
		}()
		kit.Eq(t, "records", len(kit.Must(c.Poll(t.Context(), 10))(t)), 1)
		if d := time.Since(from); d > 61*time.Second {
			t.Errorf("what was appended after a minute was seen after %v", d)
		}
		<-written
		kit.Check(t, c.Close(t.Context()))
		kit.Check(t, ro.Close())
	})
}

// The cleaner of a read-only engine is idle, even with expired or deleted data. It causes no writes, warnings or clock
// events (F5).
func TestReadOnlyEngineCleansNothing(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{Retention: time.Hour})
		g.Write(a, 30, 0)
		kit.Check(t, trim(g.Eng, a, 10))
		g.Close()
		time.Sleep(20 * 24 * time.Hour)
		ops := g.Sim().Ops()
		var out strings.Builder
		g.Open(func(o *stream.Options) {
			o.ReadOnly, o.Logger = true, slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelWarn}))
		})
		kit.Eq(t, "bounds", g.Bounds(a), [2]int64{10, 30})
		kit.Advance(10 * time.Minute)
		kit.Eq(t, "bounds", g.Bounds(a), [2]int64{10, 30})
		g.Close()
		kit.Eq(t, "warnings", out.String(), "")
		kit.Eq(t, "events", len(g.Seen.Jumps), 0)
		kit.Eq(t, "changes of the disk", g.Sim().Ops()-ops, 0)
	})
}

// Beside a writer that compacts, a reader meets indexes that do not fit its segments. That is no reason for a warning.
func TestReadOnlyRebuildsAnIndexWithoutAWarning(t *testing.T) {
	dir := t.TempDir()
	kit.Check(t, backupSource(t, dir, stream.Options{}).Close())
	for _, index := range kit.Must(filepath.Glob(dir + "/topics/a-0/*index"))(t) {
		kit.Check(t, os.WriteFile(index, []byte("torn"), 0o600))
	}

	var log kit.Log
	eng := openUntilCleanup(t, dir, stream.Options{ReadOnly: true, Logger: log.Logger()})
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{})
	kit.Check(t, c.Assign(stream.TopicPartition{Topic: "a"}))
	kit.Check(t, c.Seek(stream.TopicPartition{Topic: "a"}, 1))
	kit.Eq(t, "records", rig.Poll(t, c, 1), []string{"1"})
	kit.Check(t, eng.Close())
	kit.Contains(t, log.String(), "index rebuilt")
	kit.Eq(t, "warnings", log.Count("WARN"), 0)
}
