package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each version of Produce is read as kmsg writes it, and each partition gets its own answer.
func TestProduceVersions(t *testing.T) {
	r := newRig(t, rigConfig{})
	for v := range int16(14) {
		req := r.produceRequest(sizedBatch(10), 0, 3, -1)
		req.Version = v
		req.Topics[0].Partitions[0].UnknownTags.Set(7, []byte("tag"))
		ps := call[*kmsg.ProduceResponse](r.rawClient, req).Topics[0].Partitions
		want := []int16{0, 3, 3}
		if v < 3 {
			want = []int16{35, 35, 35}
		}
		kit.Eq(t, "codes", []int16{ps[0].ErrorCode, ps[1].ErrorCode, ps[2].ErrorCode}, want)
		kit.Eq(t, "offset", ps[0].BaseOffset, max(int64(v)-3, -1))
	}
}

// patchedBatch overwrites bytes of a batch, and corrects its checksum.
func patchedBatch(b batch.Batch, at int, p ...byte) batch.Batch {
	copy(b[at:], p)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// An invalid batch gets Kafka's code and leaves the log alone. An unset max timestamp is corrected.
func TestProduceValidatesBatches(t *testing.T) {
	r := newRig(t, rigConfig{MaxRequestBytes: 100_000})
	kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{"max.message.bytes": "20000"}, nil))
	refused := func(what string, b []byte, want *kerr.Error) {
		t.Helper()
		kit.Eq(t, what, r.produced(r.produceRequest(b, 0)).ErrorCode, want.Code)
	}
	flipped := sizedBatch(10)
	flipped[70]++
	refused("checksum", flipped, kerr.CorruptMessage)
	refused("null", nil, kerr.InvalidRecord)
	refused("cut", sizedBatch(10)[:30], kerr.InvalidRecord)
	refused("two batches", append(sizedBatch(1), sizedBatch(1)...), kerr.InvalidRecord)
	refused("magic", patchedBatch(sizedBatch(1), 16, 1), kerr.InvalidRecord)
	refused("marker", patchedBatch(sizedBatch(1), 22, 0x20), kerr.InvalidRecord)
	refused("codec", patchedBatch(sizedBatch(1), 22, 7), kerr.UnsupportedCompressionType)
	refused("timestamp", stampedBatch(batch.NoProducer(), 1, 5, -2), kerr.InvalidTimestamp)
	refused("size", sizedBatch(20000), kerr.MessageTooLarge)
	for codec := batch.Gzip; codec <= batch.Zstd; codec++ {
		z := batch.NewCompressor(codec, 0)
		refused("bomb", kit.Must(z.Compress(nil, sizedBatch(100_000)))(t), kerr.MessageTooLarge)
		refused("record", kit.Must(z.Compress(nil, patchedBatch(sizedBatch(500), 61, 2)))(t), kerr.InvalidRecord)
		r.put(kit.Must(z.Compress(nil, sizedBatch(500)))(t), 1)
	}
	r.put(patchedBatch(sizedBatch(1), 35, bytes.Repeat([]byte{0xff}, 8)...), 0)

	got := r.fetched(r.fetchRequest(0, 0))[0]
	kit.Eq(t, "batches", r.bases(got), []int64{0})
	kit.Eq(t, "max timestamp", batch.Batch(got.RecordBatches).MaxTimestamp(), 1)

	// Last, because compaction removes the records above.
	kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{"cleanup.policy": "compact"}, nil))
	refused("no key", sizedBatch(1), kerr.InvalidRecord)
}

// A refused batch lists each of its invalid records, or none if the response has no room for all.
func TestProduceListsInvalidRecords(t *testing.T) {
	r := newRig(t, rigConfig{})
	listed := func(b batch.Batch) (places []int32) {
		for _, e := range r.produced(r.produceRequest(b, 0)).ErrorRecords {
			places = append(places, e.RelativeOffset)
		}
		return places
	}
	kit.Eq(t, "timestamps", listed(stampedBatch(batch.NoProducer(), 1, 5, -2, -1, -3)), []int32{1, 3})

	kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{"cleanup.policy": "compact"}, nil))
	var b batch.Builder
	b.Reset(nil)
	for _, key := range [][]byte{nil, {'k'}, {}, nil} {
		b.Append(1, key, make([]byte, 100), nil)
	}
	mixed := b.Seal(batch.NoProducer())
	mixed.SetOffset(7, 0)
	kit.Eq(t, "keys", listed(mixed), []int32{0, 3})
	packed := kit.Must(batch.NewCompressor(batch.Snappy, 0).Compress(nil, mixed))(t)
	kit.Eq(t, "compressed", listed(packed), []int32{0, 3})

	many := stampedBatch(batch.NoProducer(), 0, make([]int64, 6000)...)
	ps := call[*kmsg.ProduceResponse](r.rawClient, r.produceRequest(many, 0, 1)).Topics[0].Partitions
	kit.Eq(t, "lengths", []int{len(ps[0].ErrorRecords), len(ps[1].ErrorRecords)}, []int{6000, 0})
	kit.Eq(t, "code without a list", ps[1].ErrorCode, kerr.InvalidRecord.Code)
}

// acks=0 gets no response, and a failure closes the connection.
func TestProduceWithoutAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		req := r.produceRequest(sizedBatch(1), 0)
		req.Acks = 0
		r.send(req)
		r.received++
		kit.Eq(t, "batches", r.bases(r.fetched(r.fetchRequest(0, 0))[0]), []int64{0})
		req.Topics[0].Topic = "none"
		r.send(req)
		kit.Eq(t, "closed after", r.awaitClose(), 0)
	})
}

// acks=all survives a power cut, unless AckBeforeSync is set. A failed sync is never acknowledged (A2, F4).
func TestAcksAllIsSynced(t *testing.T) {
	for early, kept := range map[bool]int64{false: 3, true: 0} {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim, AckBeforeSync: early})
		for range 3 {
			r.put(sizedBatch(1), 0, 1, 2)
		}
		after := newRig(t, rigConfig{sim: sim.Cut(vfs.Cut{})})
		for _, p := range after.fetched(after.fetchRequest(0, 0, 1, 2)) {
			kit.Eq(t, "records after the cut", p.HighWatermark, kept)
		}
		sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && (strings.Contains(op.Name, "/t-0/") || strings.Contains(op.Name, "JOURNAL")) {
				return errors.New("broken disk")
			}
			return nil
		})
		code := r.produced(r.produceRequest(sizedBatch(1), 0, 1)).ErrorCode
		kit.Eq(t, "storage error", code == kerr.KafkaStorageError.Code, !early)
	}
}

// A request takes one sync, however many partitions it has. (J11)
func TestRequestTakesOneSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		r.put(sizedBatch(1), 0, 1, 2) // creates the files
		var syncs atomic.Int64
		sim.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync && strings.Contains(op.Name, "JOURNAL") {
				syncs.Add(1)
			}
		})
		for range 10 {
			r.put(sizedBatch(1), 0, 1, 2)
		}
		kit.Eq(t, "syncs of the journal", syncs.Load(), 10)
		after := newRig(t, rigConfig{sim: sim.Cut(vfs.Cut{})})
		for _, p := range after.fetched(after.fetchRequest(0, 0, 1, 2)) {
			kit.Eq(t, "records after the cut", p.HighWatermark, 11)
		}
	})
}

// slowSyncs makes each sync of a segment or the journal take a millisecond.
type slowSyncs struct{ vfs.FS }
type slowSyncFile struct{ vfs.File }

func (s slowSyncs) Create(name string, limit int64) (vfs.File, error) {
	f, err := s.FS.Create(name, limit)
	if err == nil && (strings.HasSuffix(name, ".log") || strings.Contains(name, "JOURNAL")) {
		f = slowSyncFile{f}
	}
	return f, err
}

func (f slowSyncFile) Sync() error {
	<-time.After(time.Millisecond)
	return f.File.Sync()
}

// Pipelined requests share syncs, partitions do too, and requests that need no sync do not overtake.
func TestPipelinedProducesShareSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{sim: slowSyncs{vfs.NewSim(1)}})
		r.put(sizedBatch(1), 0, 1, 2)
		req, last := r.produceRequest(sizedBatch(1), 0, 1, 2), &kmsg.MetadataRequest{}
		start := time.Now()
		for range 50 {
			r.send(req)
			req.Acks = -req.Acks
		}
		r.send(last)
		for i := range int64(50) {
			kit.Eq(t, "offset", r.receive(req).(*kmsg.ProduceResponse).Topics[0].Partitions[2].BaseOffset, i+1)
		}
		r.receive(last)
		if d := time.Since(start); d == 0 || d > 2*time.Millisecond {
			t.Fatalf("took %v, want one or two syncs", d)
		}
	})
}

// A retry is recognized after the log was reopened, however old the timestamps of its records are.
func TestRetryOfOldRecordsAfterReopen(t *testing.T) {
	for name, reopen := range map[string]func(*site){
		"restart":     func(s *site) { s.restartOn(s.disk) },
		"crash":       func(s *site) { s.restartOn(s.disk.Crash()) },
		"failed sync": (*site).failPartition,
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				id := call[*kmsg.InitProducerIDResponse](s.raw, &kmsg.InitProducerIDRequest{}).ProducerID
				b := stampedBatch(batch.Stamp{ProducerID: id}, 1, time.Now().Add(-48*time.Hour).UnixMilli())
				s.rig().put(b, 0)
				reopen(s)
				s.write(1)
				time.Sleep(time.Minute)
				kit.Eq(t, "offset of the retry", s.rig().produced(s.rig().produceRequest(b, 0)).BaseOffset, 0)
			})
		})
	}
}

// slowMkdir is a disk on which each new directory of a partition takes 10 ms.
type slowMkdir struct{ vfs.FS }

func (d slowMkdir) Mkdir(name string) error {
	if strings.Contains(name, "/t-") {
		time.Sleep(10 * time.Millisecond)
	}
	return d.FS.Mkdir(name)
}

// The new partitions of a request are prepared side by side. One whose batch is damaged or too large gets no directory. (F10)
func TestProducePreparesManyPartitions(t *testing.T) {
	onSiteFor(t, 66, func(s *site) {
		s.wrapDisk = func(disk vfs.FS) vfs.FS { return slowMkdir{disk} }
		s.restartOn(s.disk)
		all := make([]int32, 66)
		for i := range all {
			all[i] = int32(i)
		}
		req := s.rig().produceRequest(stampedBatch(batch.NoProducer(), 1, 1), all...)
		req.Topics[0].Partitions[64].Records = []byte("damaged")
		req.Topics[0].Partitions[65].Records = sizedBatch(2 << 20)
		start := time.Now()
		resp := call[*kmsg.ProduceResponse](s.rig().rawClient, req)
		kit.Eq(s.t, "time", time.Since(start).Truncate(10*time.Millisecond), 40*time.Millisecond)
		for _, answer := range resp.Topics[0].Partitions {
			kit.Eq(s.t, "refused", answer.ErrorCode != 0, answer.Partition >= 64)
		}
		for _, name := range []string{"t-64", "t-65"} {
			_, err := s.disk.Stat("/d/topics/" + name)
			kit.Is(s.t, err, fs.ErrNotExist)
		}
	})
}
