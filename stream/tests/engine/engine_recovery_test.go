package engine_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

const firstSegment = "/data/topics/t-0/00000000000000000000.log"

// killedWithFlippedBit returns the disk of an engine that was killed after 300 synced records and before its first
// background sync. Record 239 has a flipped bit.
func killedWithFlippedBit(t *testing.T) *vfs.Sim {
	sim := vfs.NewSim(1)
	w := &rig.DamagedDir{T: t, Dir: "/data", Seen: &rig.CleanerEvents{}}
	defer w.Close()
	rig.Create(t, w.Open(func(o *stream.Options) { hidden.Of(o).FS, o.SyncInterval = sim, time.Hour }), "t", 1)
	p := rig.NewProducer(t, w.Eng, stream.ProducerConfig{})
	for _, v := range rig.Numbers(0, 300) {
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Key: []byte("key " + v), Value: []byte(v)}))(t)
	}
	killed := sim.Crash()
	f := kit.Must(killed.Open(firstSegment, 0))(t)
	b := make([]byte, f.Size())
	kit.Must(f.ReadAt(b, 0))(t)
	kit.Must(f.WriteAt([]byte("K"), int64(bytes.Index(b, []byte("key 239")))))(t)
	kit.Check(t, f.Sync())
	kit.Check(t, f.Close())
	return killed
}

// After a kill, a flipped bit costs its batch and not the records after it, nor those that are appended later.
func TestFlippedBitAfterAKillIsDamage(t *testing.T) {
	sim, w := killedWithFlippedBit(t), rig.NewDamagedDir(t)
	w.Dir = "/data"
	onDisk := func(o *stream.Options) { hidden.Of(o).FS, o.SyncInterval = sim, time.Hour }
	w.Open(onDisk)
	kit.Eq(t, "events at open", len(w.Seen.Corrupt), 1)
	kit.Eq(t, "Verify", w.Verify(), []string{rig.WithoutReason(w.Seen.Corrupt[0])})
	got := w.Read(rig.TP("t", 0))
	kit.Eq(t, "records", got.Values, without(300, 239, 240))
	kit.Eq(t, "errors", len(got.Errs), 1)

	p := rig.NewProducer(t, w.Eng, stream.ProducerConfig{})
	kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("300")}))(t)
	sim = sim.Cut(vfs.Cut{})
	kit.Check(t, w.Reopen(onDisk).SkipCorrupt(t.Context(), rig.TP("t", 0), 239, 240))
	kit.Eq(t, "after a loss of power", rig.Values(rig.ReadAll(t, w.Eng, rig.TP("t", 0))), without(301, 239, 240))
}

// Where pages may have been lost, a bad batch ends the log. Events, the logger and Verify report the intact data after
// it.
func TestWholeBatchesBehindACutAreReported(t *testing.T) {
	for name, losePages := range map[string]func(*testing.T, *vfs.Sim) *vfs.Sim{
		"loss of power": func(_ *testing.T, sim *vfs.Sim) *vfs.Sim { return sim.Cut(vfs.Cut{}) },
		"failed sync": func(t *testing.T, sim *vfs.Sim) *vfs.Sim {
			f := kit.Must(sim.Open(firstSegment, 0))(t)
			sim.Inject(func(vfs.Op) error { return syscall.EIO })
			kit.Is(t, f.Sync(), syscall.EIO)
			return sim.Crash()
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim, w := losePages(t, killedWithFlippedBit(t)), rig.NewDamagedDir(t)
			w.Dir = "/data"
			var logged strings.Builder
			var file string
			var cut []int64
			w.Open(func(o *stream.Options) {
				hidden.Of(o).FS, o.Logger = sim, slog.New(slog.NewTextHandler(&logged, nil))
				o.Events.TailCut = func(_ stream.TopicPartition, _, _ int64, quarantine string) { file = quarantine }
				o.Events.BatchesCut = func(_ stream.TopicPartition, end, batches, records int64, _ string) {
					cut = append(cut, end, batches, records)
				}
			})
			kit.Eq(t, "records", rig.Values(rig.ReadAll(t, w.Eng, rig.TP("t", 0))), rig.Numbers(0, 239))
			kit.Eq(t, "end, batches, records", cut, []int64{239, 60, 60})
			kit.Eq(t, file, strings.HasSuffix(file, ".60-batches.tail"), true)
			kit.Eq(t, "Verify", w.Verify(), []string{"t-0 [239,239) " + file + " 0"})
			kit.Check(t, w.Eng.Verify(t.Context(), func(e *stream.CorruptError) {
				kit.Is(t, e, stream.ErrQuarantined)
				kit.Contains(t, e.Error(), "60 whole batches")
			}))
			kit.Check(t, sim.Remove(file))
			kit.Eq(t, "Verify without the file", len(w.Verify()), 0)
			w.Close()
			kit.Eq(t, logged.String(), strings.Contains(logged.String(), "whole_batches=60"), true)
		})
	}
}

// brokerBatch returns a batch whose one record has its offset for a value.
func brokerBatch(offset int64, epoch int32, s batch.Stamp) []byte {
	var b batch.Builder
	b.Reset(nil)
	b.Append(1, nil, fmt.Append(nil, offset), nil)
	sealed := b.Seal(s)
	sealed.SetOffset(offset, epoch)
	return sealed
}

// withBrokerFiles returns a closed directory whose partition t-0 has been given these files.
func withBrokerFiles(t *testing.T, files map[string][]byte) *rig.DamagedDir {
	w := rig.NewDamagedDir(t)
	rig.Create(t, w.Open(), "t", 2)
	w.Close()
	kit.Check(t, os.Mkdir(w.Path(rig.TP("t", 0), ""), 0o700))
	for name, b := range files {
		kit.Check(t, os.WriteFile(w.Path(rig.TP("t", 0), name), b, 0o600))
	}
	return w
}

// A broker's files that the engine cannot read take their partition offline with the reason, and stay as they are.
func TestBrokerFilesAreRefused(t *testing.T) {
	const name = "00000000000000000000.log"
	for reason, second := range map[string][]byte{
		"gap from offset 1 to 5": brokerBatch(5, 0, batch.NoProducer()),
		"leader epoch 4":         brokerBatch(1, 4, batch.NoProducer()),
	} {
		segment := append(brokerBatch(0, 0, batch.NoProducer()), second...)
		w := withBrokerFiles(t, map[string][]byte{name: segment})
		_, err := w.Open().Admin().EndOffsets(t.Context(), rig.TP("t", 0))
		kit.Is(t, err, stream.ErrUnsupported)
		kit.Contains(t, err.Error(), reason, name)
		kit.Eq(t, "Verify", w.Verify(), []string{rig.WithoutReason(w.Corrupt(err))})
		w.Write(rig.TP("t", 1), 0, 1)
		w.Close()
		kit.Eq(t, "the file", kit.Must(os.ReadFile(w.Path(rig.TP("t", 0), name)))(t), segment)
	}
}

// The producer snapshot of a broker's clean shutdown does not make readers of committed records miss an abort.
func TestBrokerSnapshotHidesNoAbort(t *testing.T) {
	abort := batch.Marker{}.Seal(nil, 0, 1, 1)
	abort.SetOffset(1, 0)
	snapshot := []byte{0, 1, 0, 0, 0, 0, 0, 0, 0, 0} // version 1, no producers
	binary.BigEndian.PutUint32(snapshot[2:], crc32.Checksum(snapshot[6:], crc32.MakeTable(crc32.Castagnoli)))
	w := withBrokerFiles(t, map[string][]byte{
		"00000000000000000000.log": slices.Concat(
			brokerBatch(0, 0, batch.Stamp{Attributes: batch.AttrTransactional}), abort),
		"00000000000000000002.log":      brokerBatch(2, 0, batch.NoProducer()),
		"00000000000000000003.snapshot": snapshot,
	})
	for range 2 {
		c := rig.NewConsumer(t, w.Reopen(), stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted})
		kit.Check(t, c.Assign(rig.TP("t", 0)))
		kit.Eq(t, "committed records", rig.Poll(t, c, 0), []string{"2"})
		kit.Eq(t, "Verify", len(w.Verify()), 0)
	}
}

// A partition that is moved away after a kill, before its first recovery point, is not mistaken for an empty one.
func TestDirectoryMovedAfterAKillIsMissed(t *testing.T) {
	sim, w := killedWithFlippedBit(t), rig.NewDamagedDir(t)
	w.Dir = "/data"
	kit.Check(t, sim.Rename("/data/topics/t-0", "/elsewhere"))
	_, err := w.Open(func(o *stream.Options) { hidden.Of(o).FS = sim }).Admin().EndOffsets(t.Context(), rig.TP("t", 0))
	kit.Contains(t, w.Corrupt(err).Error(), "directory is missing")
}
