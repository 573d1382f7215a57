package state_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// rigOn returns a rig whose engine has a real directory open. With a read-only engine, its instances are readers.
func rigOn(t *testing.T, dir string, isReadOnly bool) *rig {
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	eng := kit.Must(stream.Open(dir, &stream.Options{ReadOnly: isReadOnly, Logger: logger}))(t)
	t.Cleanup(func() { _ = eng.Close() })
	return &rig{T: t, eng: eng, client: eng, config: state.Config{Name: "p", Logger: logger, ReadOnly: isReadOnly}}
}

// tailEvents returns a function that reads on to the end of the events, as a follower does, and returns their keys.
func (r *rig) tailEvents() func() string {
	marked := client.ProcessorReader{Name: "p"}.Mark(r.Context())
	consumer := kit.Must(r.eng.NewConsumer(marked, stream.ConsumerConfig{Isolation: stream.ReadCommitted}))(r)
	tp := stream.TopicPartition{Topic: events.Topic}
	kit.Check(r, consumer.Assign(tp))
	kit.Check(r, consumer.SeekToStart())
	return func() (keys string) {
		read := internals.CatchUp{Admin: r.eng.Admin(), Consumer: consumer, IsTailing: true, Patience: time.Second}
		read.Visit = func(records []stream.Record) error {
			for _, record := range records {
				keys += string(record.Key)
			}
			return nil
		}
		kit.Check(r, read.To(r.Context(), stream.Offsets{tp: {Offset: r.endOf(tp.Topic)}}))
		return keys
	}
}

// Beside a writer, a processor's consumers read up to the first open transaction.
func TestCommittedReadsBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, killed := t.TempDir(), filepath.Join(t.TempDir(), "killed")
		writer := rigOn(t, dir, false)
		writer.ensure(events.Topic, stream.TopicConfig{})
		write := func(key string) stream.Txn {
			txn := writer.begin()
			writer.sendTo(txn, 0, eventRecord(key, 1, time.Time{}))
			return txn
		}
		kit.Check(t, write("a").Commit(t.Context()))
		kit.Check(t, write("X").Abort(t.Context()))
		open := write("b")
		writer.send("c", 1)

		beside := rigOn(t, dir, true)
		tail := beside.tailEvents()
		kit.Eq(t, "keys before the commit", tail(), "a")
		kit.Check(t, livedir.Copy(killed, dir))
		kit.Check(t, open.Commit(t.Context()))
		kit.Eq(t, "keys after the commit", tail(), "bc")

		tail = rigOn(t, killed, true).tailEvents()
		kit.Eq(t, "keys after a kill", tail(), "a")
		writer = rigOn(t, killed, false)
		kit.Check(t, write("d").Commit(t.Context()))
		kit.Eq(t, "keys after the restart", tail(), "cd")
	})
}

func withoutHandlers(*state.Processor) {}

// wantSumsNow catches up first.
func (in *instance) wantSumsNow(want string) {
	in.rig.Helper()
	ctx, cancel := context.WithTimeout(in.rig.Context(), time.Minute)
	defer cancel()
	kit.Check(in.rig, in.CatchUp(ctx))
	in.wantSums(want)
}

// beginWrongSum leaves a transaction open that changes a sum in the state topic.
func (r *rig) beginWrongSum() stream.Txn {
	txn := r.begin()
	r.sendTo(txn, 0, stream.Record{Topic: stateTopic, Key: []byte("\x04\x04sumswrong"), Value: []byte("\x001")})
	return txn
}

// A reader follows a directory through its writer's starts, stops, aborts and compactions, whichever of them opens it first.
func TestReaderFollowsADirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		kit.Check(t, rigOn(t, dir, false).eng.Close())
		var readers []*instance
		for round := 1; round <= 3; round++ {
			readers = append(readers, rigOn(t, dir, true).start(withoutHandlers))
			writer := rigOn(t, dir, false)
			readers = append(readers, rigOn(t, dir, true).start(withoutHandlers))
			owner := writer.start(summing)
			kit.Check(t, owner.Wait(t.Context(), writer.send("a", 1)))
			kit.Check(t, writer.beginWrongSum().Abort(t.Context()))
			for i, reader := range readers {
				owner.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "b", int64(i)) })
				reader.wantSumsNow(fmt.Sprintf("a:%d b:%d", round, i))
			}
			kit.Check(t, owner.Erase(t.Context(), "b")) // it rolls and compacts the state topic
			owner.stop()
			kit.Check(t, writer.eng.Close())
			for _, reader := range readers {
				reader.wantSumsNow(fmt.Sprint("a:", round))
			}
		}
	})
}

// A reader beside a writer follows a lookup, even one that has no record at first.
func TestLookupBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		rates := state.Lookup[int]{Topic: "rates"}
		writer := rigOn(t, dir, false)
		writer.ensure(rates.Topic, stream.TopicConfig{Partitions: 3, Cleanup: stream.CleanupCompact})
		writer.start(rates.Follow).mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", 1) })
		reader := rigOn(t, dir, true).start(rates.Follow)
		reader.wantSumsNow("a:1")

		for partition, key := range []string{"x", "y", "z"} {
			write := func(value string) stream.Txn {
				txn := writer.begin()
				writer.sendTo(txn, int32(partition), stream.Record{Topic: rates.Topic, Key: []byte(key), Value: []byte(value)})
				return txn
			}
			kit.Check(t, write("1").Commit(t.Context()))
			kit.Check(t, write("2").Abort(t.Context()))
			write("3")
			reader.wantSumsNow("a:1")
			reader.view(func(v *state.View) {
				rate, _ := rates.Get(v, key)
				kit.Eq(t, "the rate of "+key, rate, 1)
			})
		}
	})
}

// Beside a writer, inputs and partitions without records are unknown. A reader waits for them once they have some.
func TestInputsBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		writer := rigOn(t, dir, false)
		writer.ensure(events.Topic, stream.TopicConfig{Partitions: 4})
		owner := writer.start(summing)
		owner.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", 0) })
		beside := rigOn(t, dir, true)
		readers := []*instance{beside.start(withoutHandlers), beside.start(summing)}
		for _, reader := range readers {
			reader.wantSumsNow("a:0")
		}

		for i, partition := range []int32{1, 3} {
			txn := writer.begin()
			receipt := writer.sendTo(txn, partition, eventRecord("a", 1, time.Time{}))
			kit.Check(t, txn.Commit(t.Context()))
			txn = writer.begin()
			writer.sendTo(txn, partition-1, eventRecord("a", 100, time.Time{}))
			kit.Check(t, txn.Abort(t.Context()))
			for _, reader := range readers {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				kit.Check(t, reader.Wait(ctx, receipt))
				cancel()
				reader.wantSums(fmt.Sprint("a:", i+1))
				reader.wantSumsNow(fmt.Sprint("a:", i+1))
			}
		}
	})
}

// fingerprints returns the time and the checksum of everything in a directory.
func fingerprints(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	kit.Check(t, filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		kit.Check(t, err)
		all[name] = info.ModTime().String()
		if !info.IsDir() {
			all[name] += fmt.Sprintf(" %x", sha256.Sum256(kit.Must(os.ReadFile(name))(t)))
		}
		return nil
	}))
	return all
}

// writerVariable has the directory in which the test binary, started again, plays the writer.
const writerVariable = "RUNNEL_TEST_WRITER"

// A reader sees only whole commits of a process that is killed again and again. Between two of its runs, a new reader and an
// export get the state although a transaction is open, and change no byte.
func TestReaderBesideAKilledProcess(t *testing.T) {
	if dir := os.Getenv(writerVariable); dir != "" {
		writeUntilKilled(rigOn(t, dir, false))
	}
	kit.Slow(t)
	dir, random := t.TempDir(), kit.Rand(t)
	kit.Check(t, rigOn(t, dir, false).eng.Close())
	lasting, _ := rigOn(t, dir, true).runInRealTime()
	var seen int64
	for range kit.Rounds(3, 60) {
		writer := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
		writer.Env = append(os.Environ(), writerVariable+"="+dir)
		writer.Stdout, writer.Stderr = os.Stderr, os.Stderr
		kit.Check(t, writer.Start())
		target := seen + 1 + random.Int64N(100)
		kit.Await(t, time.Minute, "further commits", func() bool { return commitsSeenBy(t, lasting) >= target })
		beside := rigOn(t, dir, true)
		kit.Check(t, state.Export(t.Context(), beside.eng, "p", io.Discard, state.ExportOptions{}))
		kit.Check(t, writer.Process.Kill())
		_ = writer.Wait() // it reports the signal

		before := fingerprints(t, dir)
		seen = commitsSeenBy(t, lasting)
		for _, r := range []*rig{beside, rigOn(t, dir, true)} {
			var exported bytes.Buffer
			kit.Check(t, state.Export(t.Context(), r.eng, "p", &exported, state.ExportOptions{}))
			kit.Eq(t, "aborted entries in the export", strings.Count(exported.String(), "wrong"), 0)
			fresh, stop := r.runInRealTime()
			commits := commitsSeenBy(t, fresh)
			if commits != seen && commits != seen+1 { // the metadata may have a commit whose marker is missing
				t.Fatalf("a new reader sees %d commits, and the old one %d", commits, seen)
			}
			stop()
			kit.Check(t, r.eng.Close())
		}
		kit.Eq(t, "the files after looking", fingerprints(t, dir), before)
	}
}

func (r *rig) runInRealTime() (_ *state.Processor, stop func()) {
	p := kit.Must(state.New(r.eng, r.config))(r)
	return p, streamtest.Go(r, p.Run)
}

// writeUntilKilled counts its commits in two keys, between aborts and compactions.
func writeUntilKilled(r *rig) {
	p, _ := r.runInRealTime()
	for i := 1; ; i++ {
		kit.Check(r, p.Update(r.Context(), func(_ ctxType, tx *state.Tx) error {
			n, _ := sums.Get(tx, "up")
			sums.Put(tx, "up", n+1)
			sums.Put(tx, "down", -n-1)
			return nil
		}))
		txn := r.beginWrongSum()
		kit.Pause(r.Context(), time.Millisecond) // so that most kills leave it open
		kit.Check(r, txn.Abort(r.Context()))
		if i%20 == 0 {
			kit.Check(r, p.Erase(r.Context(), "nobody"))
		}
	}
}

// commitsSeenBy checks a reader's copy of what writeUntilKilled writes.
func commitsSeenBy(t *testing.T, reader *state.Processor) (commits int64) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	kit.Check(t, reader.CatchUp(ctx))
	kit.Check(t, reader.View(ctx, func(v *state.View) error {
		var total int64
		for _, n := range sums.Scan(v, state.Range{}) {
			total += n
		}
		kit.Eq(t, "the total", total, 0)
		commits, _ = sums.Get(v, "up")
		return nil
	}))
	return commits
}
