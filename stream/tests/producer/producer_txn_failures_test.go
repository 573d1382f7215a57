package producer_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// If a partition fails and loses a transaction's records, the transaction can only be aborted. No record becomes
// visible and no offset moves. After the disk recovers, a retry succeeds and readers continue (D1, F4).
func TestPartitionFailsDuringATxn(t *testing.T) {
	for _, back := range []bool{false, true} { // before Commit
		t.Run(fmt.Sprint("back before Commit ", back), func(t *testing.T) {
			rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
				rig.Create(t, eng, "a", 2)
				p := rig.TxnProducer(t, eng, "x")
				rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
				other := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
				tx := rig.Begin(t, p)
				rig.Put(t, tx, rig.TP("a", 0), "never")
				rig.Put(t, tx, rig.TP("a", 1), "never")
				kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 1), 1)))
				rig.Failing(eng, sim, "topics/a-0", vfs.OpSync)
				_, err := other.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
				kit.Is(t, err, stream.ErrPartitionFailed)
				if back {
					sim.Inject(nil)
					time.Sleep(15 * time.Second)
				}
				rig.WantAbort(t, tx.Commit(t.Context()), stream.ErrPartitionFailed)
				rig.WantAbort(t, tx.Commit(t.Context()))
				kit.Check(t, tx.Abort(t.Context()))
				if !back {
					// The markers were lost or are pending. Both transactions get theirs when the partition recovers. Other
					// partitions are not blocked.
					kit.Eq(t, "seen in the other one", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 1)), []string{"goes on"})
					sim.Inject(nil)
					time.Sleep(15 * time.Second)
				}
				kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)), []string{"goes on", "goes on"})
				kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 1)), -1)
				tx = rig.Begin(t, p)
				rig.Put(t, tx, rig.TP("a", 0), "again")
				rig.Put(t, tx, rig.TP("a", 1), "again")
				kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 1), 1)))
				kit.Check(t, tx.Commit(t.Context()))
				kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)),
					[]string{"goes on", "again", "goes on", "again"})
				kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 1)), 1)
			})
		})
	}
}

// If the metadata store fails during Commit, the error reports either an unknown outcome or no effect. After recovery,
// a second Commit resolves it and the transaction appears once. An Abort instead either succeeds or reports that the
// transaction committed. Offsets are atomic with the records (D1).
func TestStoreFailsInCommit(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpSync, vfs.OpWrite} {
		for _, then := range []string{"Commit", "Abort", "Commit at once", "new instance", "Close"} {
			t.Run(fmt.Sprint(kind, ", then ", then), func(t *testing.T) {
				rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
					rig.Create(t, eng, "a", 2)
					p := rig.TxnProducer(t, eng, "x")
					tx := rig.Begin(t, p)
					rig.Put(t, tx, rig.TP("a", 0), "one")
					rig.Put(t, tx, rig.TP("a", 1), "one")
					kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 0)))
					rig.Failing(eng, sim, "/meta/", kind, vfs.OpCreate)
					err := tx.Commit(t.Context())
					if !errors.Is(err, stream.ErrOutcomeUnknown) && !errors.Is(err, stream.ErrMetaFailed) ||
						stream.NeedsAbort(err) || stream.IsFatal(err) {
						t.Fatal(err)
					}
					if then == "Commit at once" {
						if err := tx.Commit(t.Context()); err == nil || stream.IsFatal(err) || stream.NeedsAbort(err) {
							t.Fatal(err)
						}
					}
					sim.Inject(nil)
					time.Sleep(15 * time.Second)
					count := -1
					switch then {
					case "Commit", "Commit at once":
						kit.Check(t, tx.Commit(t.Context()))
						count = 1
						rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
					case "Abort":
						if err := tx.Abort(t.Context()); err == nil {
							count = 0
						} else {
							kit.Is(t, err, stream.ErrInvalidTxnState)
							count = 1
							kit.Is(t, tx.Commit(t.Context()), stream.ErrTxnDone)
						}
						rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("a", 1))
					case "new instance":
						rig.WantNextTxnCommits(t, eng, rig.TxnProducer(t, eng, "x"), rig.TP("a", 0), rig.TP("a", 1))
					case "Close":
						kit.Check(t, p.Close(t.Context())) // it has ended one way or the other
						rig.WantNextTxnCommits(t, eng, rig.TxnProducer(t, eng, "x"), rig.TP("a", 0), rig.TP("a", 1))
					}
					vs := rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1))
					want := []string{"goes on", "goes on"}
					if len(vs) == 4 {
						want = []string{"one", "goes on", "one", "goes on"}
					}
					kit.Eq(t, "seen", vs, want)
					if n := len(vs)/2 - 1; count >= 0 && n != count {
						t.Errorf("there %d times, want %d", n, count)
					}
					kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), []int64{-1, 0}[len(vs)/2-1])
				})
			})
		}
	}
}

// A record that hits a full disk forces an abort, which needs none of the space available to appends. The producer
// continues once space is free (D1, F2).
func TestDiskFullDuringATxn(t *testing.T) {
	const free = 8 << 20
	rig.InBubble(t, func(o *stream.Options) {
		hidden.Of(o).FS.(*vfs.Sim).SetFree(free)
		o.MinFree = 1 << 20
	}, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		rig.Create(t, eng, "a", 1)
		p := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, p)
		var err error
		for err == nil {
			_, err = tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 100<<10)})
		}
		kit.Is(t, err, stream.ErrDiskFull)
		rig.WantAbort(t, tx.Commit(t.Context()), stream.ErrDiskFull)
		kit.Check(t, tx.Abort(t.Context()))
		kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{})
		tx = rig.Begin(t, p)
		_, err = tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 1<<20-1000)})
		kit.Is(t, err, stream.ErrDiskFull)
		rig.WantAbort(t, tx.Commit(t.Context()), stream.ErrDiskFull)
		kit.Check(t, tx.Abort(t.Context()))
		sim.SetFree(3 * free)
		rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
	})
}

// Deleting a topic during a transaction drops its records, and the rest can still commit. A later or lingering record
// for that topic fails the transaction. A new topic of the same name is unaffected (D1).
func TestTopicDeletedDuringATxn(t *testing.T) {
	for _, with := range []string{"nothing", "a record that lingers", "a record later", "a new topic of that name"} {
		t.Run(with, func(t *testing.T) {
			rig.InBubble(t, nil, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, _ *rig.States) {
				rig.Create(t, eng, "a", 1)
				rig.Create(t, eng, "b", 1)
				p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.Linger = time.Hour })
				tx := rig.Begin(t, p)
				rig.Put(t, tx, rig.TP("a", 0), "one")
				rig.Put(t, tx, rig.TP("b", 0), "one")
				kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, stream.Offsets{
					rig.TP("a", 0): {LeaderEpoch: -1}, rig.TP("b", 0): {LeaderEpoch: -1},
				}))
				if with == "a record that lingers" {
					tx.Produce(t.Context(), &stream.Record{Topic: "b"}, nil)
				}
				kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "b"))
				synctest.Wait()
				switch with {
				case "a record later":
					_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "b"})
					kit.Is(t, err, stream.ErrUnknownTopic)
				case "a new topic of that name":
					rig.Create(t, eng, "b", 1)
					rig.Put(t, tx, rig.TP("b", 0), "new")
				}
				if with == "a record later" || with == "a record that lingers" {
					rig.WantAbort(t, tx.Commit(t.Context()), stream.ErrUnknownTopic)
					kit.Check(t, tx.Abort(t.Context()))
					kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{})
					kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), -1)
					rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
					return
				}
				kit.Check(t, tx.Commit(t.Context()))
				kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{"one"})
				kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), 0)
				if with == "nothing" {
					rig.Create(t, eng, "b", 1)
				} else {
					kit.Eq(t, "seen in the new topic", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("b", 0)), []string{"new"})
				}
				kit.Eq(t, "offset in the new topic", rig.OffsetOf(t, eng, rig.TP("b", 0)), -1)
				rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0), rig.TP("b", 0))
			})
		})
	}
}

// A record of an aborted transaction is refused even if the log has forgotten its producer. It would block
// read-committed consumers forever (D4, B2).
func TestRecordOfATxnThatEndedDaysAgo(t *testing.T) {
	for _, how := range []string{"time is up", "another instance"} {
		t.Run(how, func(t *testing.T) {
			rig.InBubble(t, func(o *stream.Options) {
				o.SyncInterval = 0
			}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, _ *rig.States) {
				rig.Create(t, eng, "a", 1)
				p := rig.TxnProducer(t, eng, "x")
				tx := rig.Begin(t, p)
				rig.Put(t, tx, rig.TP("a", 0), "one")
				if how == "another instance" {
					p = rig.TxnProducer(t, eng, "x")
				}
				other := rig.NewProducer(t, eng, stream.ProducerConfig{})
				for range 30 {
					time.Sleep(time.Hour)
					rig.Put(t, other, rig.TP("a", 0), "plain")
				}
				_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("late")})
				if how == "another instance" {
					kit.Is(t, err, stream.ErrFenced)
				} else {
					rig.WantAbort(t, err)
					kit.Check(t, tx.Abort(t.Context()))
				}
				rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
				kit.Eq(t, "seen", len(rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0))), 31)
			})
		})
	}
}

// A committed transaction stays atomic after a partition fails and recovers. A lost marker is rewritten before any read
// (D1).
func TestCommittedTxnIsWholeWhenAPartitionComesBack(t *testing.T) {
	for _, offline := range []time.Duration{0, time.Second, 7 * time.Second, 17 * time.Second, 37 * time.Second} {
		rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
			rig.Create(t, eng, "a", 2)
			tx := rig.Begin(t, rig.TxnProducer(t, eng, "x"))
			rig.Put(t, tx, rig.TP("a", 0), "v")
			rig.Put(t, tx, rig.TP("a", 1), "v")
			kit.Check(t, tx.Commit(t.Context()))
			rig.Failing(eng, sim, "topics/a-0", vfs.OpSync)
			other := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
			_, err := other.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
			kit.Is(t, err, stream.ErrPartitionFailed)
			time.Sleep(offline)
			sim.Inject(nil)
			for rig.Health(t, eng, rig.TP("a", 0)).State != stream.PartitionOK {
				time.Sleep(time.Millisecond)
			}
			kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1)), []string{"v", "v"})
		})
	}
}

// A partition with a hung disk briefly delays the id's next transaction. It does not delay later ones that write
// elsewhere.
func TestTxnsBesideAPartitionThatHangs(t *testing.T) {
	rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), "v")
		kit.Check(t, tx.Commit(t.Context()))
		over := make(chan struct{})
		d.OnSync(func(name string) {
			if strings.Contains(name, "a-0/") {
				<-over
			}
		})
		for i := range 30 {
			began := time.Now()
			tx := rig.Begin(t, p)
			rig.Put(t, tx, rig.TP("a", 1), "v")
			kit.Check(t, tx.Commit(t.Context()))
			most := 20 * time.Millisecond
			if i == 0 {
				most = time.Second
			}
			if took := time.Since(began); took > most {
				t.Errorf("transaction %d took %v", i, took)
			}
			time.Sleep(300 * time.Millisecond)
		}
		d.OnSync(nil)
		close(over)
	})
}
