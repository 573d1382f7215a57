package engine_test

import (
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A flipped bit anywhere loses nothing, and is reported until the damage is accepted.
func TestFlippedBitInMetadata(t *testing.T) {
	for _, amongOffsets := range []bool{true, false} {
		rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
			f.Close()
			if amongOffsets {
				f.Damage(f.Prefix[f.A]+"og15", 4)
			} else {
				f.Damage("\x01x", 4)
			}
			for range 2 {
				f.Open()
				kit.Eq(f, "offset", kit.Must(f.Offset("g15", f.A))(f), 5)
				f.CommitAll(f.B, 6)
				kit.Eq(f, "events", f.Events.Load(), 1)
				kit.Eq(f, "damaged places", len(f.Verify()), 1)
			}
			loss := f.SkipCorrupt()
			kit.Eq(f, "loss", loss, stream.MetadataLoss{Damage: loss.Damage[:1]})
		})
	}
}

// A lost block of offsets fails only the calls that need those offsets, even after restarts, until the loss is
// accepted.
func TestLostOffsets(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		ctx := f.Context()
		f.Close()
		f.Damage(f.Prefix[f.A]+"og15", 0xff)
		f.Open(func(o *stream.Options) { o.ReadOnly = true })
		kit.Eq(f, "damaged directory", path.Dir(f.Verify()[0].File), "/data/meta")
		_, err := f.Eng.SkipCorruptMetadata(ctx)
		kit.Is(f, err, stream.ErrReadOnly)
		for range 3 {
			f.Open()
			kit.Eq(f, "groups", len(kit.Must(f.Eng.Admin().Groups(ctx))(f)), rig.MetaGroups)
			f.WantCorrupt(f.Offset("g15", f.A))
			f.WantCorrupt(f.Eng.Admin().ResetOffsets(ctx, "g15", stream.ToShift(1), f.A))
			f.WantCorrupt(f.Eng.Admin().ResetOffsets(ctx, "g15", stream.ToEnd()))
			f.CommitAll(f.B, 6)
			kit.Eq(f, "records", rig.Values(rig.ReadAll(f, f.Eng, f.A)), rig.Numbers(0, 20))
			kit.Eq(f, "events", f.Events.Load(), 1)
			kit.Eq(f, "damaged places", len(f.Verify()), 1)
		}
		c := rig.NewConsumer(f, f.Eng, stream.ConsumerConfig{Group: "g15", Reset: stream.ResetEarliest, ManualCommit: true})
		kit.Check(f, c.Assign(f.A))
		f.WantCorrupt(c.Poll(ctx, 1))
		loss := f.SkipCorrupt()
		kit.Eq(f, "loss", loss, stream.MetadataLoss{Damage: loss.Damage[:1], Offsets: []stream.TopicPartition{f.A}})
		kit.Eq(f, "poll", rig.Poll(f, c, 1), rig.Numbers(0, 1))
		f.Open()
		for g, want := range map[string]int64{"g09": 5, "g15": -1, "g21": 5} {
			kit.Eq(f, g, kit.Must(f.Offset(g, f.A))(f), want)
		}
		kit.Eq(f, "second loss", f.SkipCorrupt(), stream.MetadataLoss{})
	})
}

// Offset retention continues while some offsets are lost.
func TestOffsetRetentionBesideLostOffsets(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		f.Lose(f.Prefix[f.A]+"og10", f.Prefix[f.A]+"og12")
		f.Open(func(o *stream.Options) { o.OffsetRetention = time.Minute })
		time.Sleep(11 * time.Minute)
		kit.Eq(f, "expired offset", kit.Must(f.Offset("g11", f.B))(f), -1)
	})
}

// An older offset applies only once the loss is accepted, and undoes no commit or deletion since the damage.
func TestOlderOffsets(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		f.Lose(f.Prefix[f.A]+"og10", f.Prefix[f.A]+"og12")
		f.Open()
		f.WantCorrupt(f.Offset("g10", f.A))
		kit.Must(f.Eng.Admin().ResetOffsets(f.Context(), "g11", stream.ToOffset(2), f.A))(f)
		kit.Check(f, f.Eng.Admin().DeleteGroup(f.Context(), "g12"))
		kit.Eq(f, "older offsets", f.SkipCorrupt().OlderOffsets, map[string][]stream.TopicPartition{"g10": {f.A}})
		for g, want := range map[string]int64{"g10": 5, "g11": 2, "g12": -1} {
			kit.Eq(f, g, kit.Must(f.Offset(g, f.A))(f), want)
		}
	})
}

// A power cut at any step of isolating and accepting damage loses no readable key, and the repair can be repeated.
func TestPowerCutWhileGivingUpMetadata(t *testing.T) {
	kit.Slow(t)
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		f.Close()
		f.Damage(f.Prefix[f.A]+"og15", 0xff)
		sim, images := f.Sim, []*vfs.Sim(nil)
		sim.OnOp(func(op vfs.Op) { images = append(images, sim.Cut(vfs.Cut{Seed: uint64(op.N), Keep: -1})) })
		f.Open()
		f.SkipCorrupt()
		sim.OnOp(nil)
		f.Sim = sim.Cut(vfs.Cut{})
		f.Open()
		kit.Eq(f, "damage after the call has returned", f.Verify(), nil)
		for _, f.Sim = range images {
			f.Open()
			f.SkipCorrupt()
			kit.Eq(f, "readable offset", kit.Must(f.Offset("g21", f.A))(f), 5)
			kit.Eq(f, "end", rig.EndOf(f, f.Eng, f.A), 20)
		}
	})
}

// Losing every key but those of the engine and its topics loses no record and shows no aborted one.
func TestLostCheckpoints(t *testing.T) {
	for _, upTo := range []string{"\x03", "\x08"} { // without and with the dirty marks
		rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
			tx := rig.Begin(f, rig.TxnProducer(f, f.Eng, "t"))
			rig.Put(f, tx, f.A, "aborted")
			kit.Check(f, tx.Abort(f.Context()))
			for i := 20; i < 60; i++ {
				rig.Fill(f, f.Eng, f.A, i, i+1)
				rig.Fill(f, f.Eng, f.B, i, i+1)
			}
			kit.Check(f, f.Eng.Admin().DeleteRecords(f.Context(), map[stream.TopicPartition]int64{f.B: 50}))
			time.Sleep(time.Minute)
			f.WithStore(func(db *pebble.DB) { kit.Check(f, db.DeleteRange([]byte{2}, []byte(upTo), nil)) })
			f.Lose("\x02", upTo)
			f.Open()
			f.WantCorrupt(f.Eng.Admin().EndOffsets(f.Context(), f.A))
			rig.Create(f, f.Eng, "new", 1)
			rig.Fill(f, f.Eng, rig.TP("new", 0), 0, 1)
			kit.Check(f, f.Eng.Admin().SetOffsets(f.Context(), "g", rig.OffsetAt(rig.TP("new", 0), 1)))
			kit.Eq(f, "checkpoints", f.SkipCorrupt().Checkpoints, []stream.TopicPartition{rig.TP("x", 0), rig.TP("y", 0)})
			for range 2 {
				kit.Eq(f, "committed records", rig.Seen(f, f.Eng, stream.ReadCommitted, f.A), rig.Numbers(0, 60))
				got := rig.Values(rig.ReadAll(f, f.Eng, f.B))
				kit.Eq(f, "records", got, rig.Numbers(min(max(60-len(got), 1), 50), 60))
				f.Open()
			}
		})
	}
}

// The loss of a recovery point cannot be accepted if recovery might then truncate damaged records.
func TestLostRecoveryPointOfADamagedLog(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		f.Lose(f.Prefix[f.A]+"r", f.Prefix[f.A]+"r")
		f.Flip(slices.Max(f.Files("/data/topics/"+f.A.String(), ".log")), 30, 1)
		f.Open()
		f.WantCorrupt(f.Eng.SkipCorruptMetadata(f.Context()))
		kit.Check(f, f.Eng.Admin().DeleteTopic(f.Context(), f.A.Topic))
		f.SkipCorrupt()
	})
}

// A transaction whose decision may be lost is aborted by the administrator only.
func TestLostTransactionDecision(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		tx := rig.Begin(f, rig.TxnProducer(f, f.Eng, "t"))
		rig.Put(f, tx, f.A, "20")
		kit.Check(f, tx.Commit(f.Context()))
		f.Sim = f.Sim.Cut(vfs.Cut{}) // the marker is not durable yet
		f.Lose("\x06t", "\x06t")
		f.Open()
		f.WantCorrupt(f.Eng.SkipCorruptMetadata(f.Context()))
		f.Open()
		kit.Eq(f, "end", rig.EndOf(f, f.Eng, f.A), 21)
		kit.Check(f, f.Eng.Admin().AbortTransaction(f.Context(), f.A, f.NewestProducer().ProducerID))
		kit.Eq(f, "transactions given up", f.SkipCorrupt().Transactions, true)
		rig.WantNextTxnCommits(f, f.Eng, rig.TxnProducer(f, f.Eng, "t"), f.A)
	})
}

// A named producer whose epoch may be lost continues with its sequence, under a new producer id.
func TestLostProducerName(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		config := stream.ProducerConfig{Name: "n"}
		produce := func(sequence int64) int64 {
			p := rig.NewProducer(f, f.Eng, config)
			kit.Eq(f, "sequence", kit.Must(p.LastSequence(f.Context(), f.A))(f), sequence-1)
			kit.Must(p.ProduceSync(f.Context(), &stream.Record{Topic: f.A.Topic, Sequence: sequence}))(f)
			return f.NewestProducer().ProducerID
		}
		first := produce(1)
		f.Lose("\x03n", "\x03n")
		f.Open()
		f.WantCorrupt(f.Eng.NewProducer(f.Context(), config))
		kit.Eq(f, "names given up", f.SkipCorrupt().NamedProducers, true)
		if second := produce(2); first < 1<<40 || second <= first {
			f.Fatalf("producer ids %d and %d", first, second)
		}
	})
}

// Open refuses a store that has lost topics, the leader epoch or the next producer id, and leaves its tables in place.
func TestOpenWithoutVitalMetadata(t *testing.T) {
	for _, key := range []string{"\x01x", "\x00incarnation", "\x00producer-id"} {
		rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
			f.Lose(key, key)
			tables := f.Files("/data/meta", ".sst")
			f.WantCorrupt(stream.Open("/data", internals.OnFS(f.Sim, stream.Options{})))
			kit.Eq(f, "tables", f.Files("/data/meta", ".sst"), tables)
		})
	}
}

// A running engine writes lost topics, its leader epoch and the next producer id again from memory.
func TestVitalMetadataLostWhileOpen(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		f.Sim = f.Sim.Crash()
		f.Open()
		before := f.NewestProducer().ProducerID
		for range 60 { // until the new leader epoch is in a table
			f.CommitAll(f.B, 6)
		}
		synctest.Wait()
		for _, name := range f.Files("/data/meta", ".sst") {
			f.Flip(name, 20, 0xff)
		}
		kit.Eq(f, "damage is found", len(f.Verify()) > 0, true)
		f.Open()
		f.SkipCorrupt()
		rig.Fill(f, f.Eng, f.A, 20, 21)
		records := rig.ReadAll(f, f.Eng, f.A)
		kit.Eq(f, "records", rig.Values(records), rig.Numbers(0, 21))
		kit.Eq(f, "leader epoch", records[20].LeaderEpoch, 1)
		kit.Eq(f, "new producer id", f.NewestProducer().ProducerID > before, true)
	})
}

// A partition whose directory is missing does not become empty when the loss of its recovery point is accepted.
func TestLostRecoveryPointOfAMissingLog(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		f.Lose(f.Prefix[f.A]+"r", f.Prefix[f.A]+"r")
		dir := "/data/topics/" + f.A.String()
		kit.Check(f, f.Sim.Rename(dir, "/away"))
		f.Open()
		f.WantCorrupt(f.Eng.SkipCorruptMetadata(f.Context()))
		kit.Check(f, f.Sim.Rename("/away", dir))
		f.SkipCorrupt()
		kit.Eq(f, "end", rig.EndOf(f, f.Eng, f.A), 20)
	})
}

// A repair that may have lost a reader of a topic stops the deletion of its finished records. The program's EnsureTopic does not
// undo that, and each start warns until the user alters the setting.
func TestRepairTurnsOffDeleteFinished(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		turnOn := func() {
			kit.Check(f, f.Eng.Admin().AlterTopic(f.Context(), f.A.Topic, map[string]string{"runnel.delete.finished": "true"}))
		}
		isOn := func() bool { return kit.Must(internals.Broker(f.Eng).Catalog.Topic(f.A.Topic))(f).DeletesFinished() }
		warningsOfStart := func() int {
			var log kit.Log
			f.Close()
			f.Open(func(o *stream.Options) { o.Logger = log.Logger() })
			return log.Count("a repair has suspended DeleteFinished")
		}
		turnOn()
		f.Lose("\x08", "\x08\xff")
		f.Open()
		f.Verify()
		f.SkipCorrupt()
		kit.Eq(f, "it is on", isOn(), false)

		for days := range 2 {
			warnings := warningsOfStart()
			config := stream.TopicConfig{DeleteFinished: true, Retention: time.Duration(days+1) * 24 * time.Hour}
			change := kit.Must(f.Eng.Admin().EnsureTopic(f.Context(), f.A.Topic, config))(f)
			kit.Eq(f, "it is on after EnsureTopic", isOn(), false)
			kit.Eq(f, "changed settings", len(change.Settings), 1)
			kit.Eq(f, "the changed setting", change.Settings[0].Name, "retention.ms")
			kit.Eq(f, "warnings", warnings, 1)
		}
		turnOn()
		kit.Eq(f, "warnings after AlterTopic", warningsOfStart(), 0)
		kit.Eq(f, "it is on after AlterTopic", isOn(), true)
	})
}
