package meta

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The stored bytes are those of docs/dev/format.md.
func TestQueueFormat(t *testing.T) {
	p := PartitionID{TopicID{15: 1}, 2}
	r := QueueRun{3, 5, RecordStatus{Dead, 1, 6, 7, 8, "r"}}
	kit.Eq(t, "key", fmt.Sprintf("%x", p.runKey("q", 3)), fmt.Sprintf("09%032x%08x0171%016x", 1, 2, 3))
	kit.Eq(t, "run", fmt.Sprintf("%x", r.encode()), fmt.Sprintf("%016x0401%08x%016x%016x72", 5, 6, 7, 8))
	kit.Eq(t, "floor", fmt.Sprintf("%x", QueueFloor{Offset: 1, Cleaned: 2}.encode()), fmt.Sprintf("%016x%016x", 1, 2))
}

// This is a stored form.
func TestStoredSettingsOfWorkersThatDiffer(t *testing.T) {
	const stored = `{"maxAttempts":10,"leaseNs":30000000000,"topics":["mails"],"hasWorkers":true,"shortensAtMs":1700000600000}`
	var q Queue
	kit.Check(t, json.Unmarshal([]byte(stored), &q))
	kit.Eq(t, "has workers", q.HasWorkers, true)
	kit.Eq(t, "shortens at", q.ShortensAt, 1700000600000)
}

// This is a stored form.
func TestStoredBoundOnKeys(t *testing.T) {
	q, err := decodeQueue([]byte(`{"maxAttempts":10,"leaseNs":30000000000,"topics":["hooks"],"maxOpenJobsPerKey":50}`))
	kit.Check(t, err)
	kit.Eq(t, "MaxOpenJobsPerKey", q.MaxOpenJobsPerKey, 50)
}

// The state of a queue and a transaction's decision in one batch survive a power cut together or not at all.
func TestQueueStateSharesBatchWithDecision(t *testing.T) {
	sim := vfs.NewSim(1)
	s := open(t, sim)
	images := []*vfs.Sim{sim.Cut(vfs.Cut{})}
	sim.OnOp(func(op vfs.Op) { images = append(images, sim.Cut(vfs.Cut{Seed: uint64(op.N), Keep: 0.5})) })
	b := s.NewBatch()
	b.SetQueueFloor(id(1, 0), "q", QueueFloor{Offset: 1})
	kit.Check(t, errors.Join(b.SetTxn("x", Txn{}), b.Commit(true)))
	sim.OnOp(nil)
	kit.Check(t, s.Close())
	for _, image := range images {
		s := open(t, image)
		floor, _, err := s.QueueState(id(1, 0), "q")
		decided, terr := s.get([]byte{spaceTxn, 'x'}, func([]byte) error { return nil })
		kit.Check(t, errors.Join(err, terr, s.Close()))
		kit.Eq(t, "accepted", floor != nil, decided)
	}
}

// State goes with its topic, also if another version has deleted that, and is cut at the log end.
func TestQueueStateIsDropped(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	b := s.NewBatch()
	for topic := range byte(4) {
		b.SetQueueRun(id(topic, 0), "q", QueueRun{From: 0, To: 5})
		b.SetQueueRun(id(topic, 0), "q", QueueRun{From: 5, To: 9})
	}
	kit.Check(t, errors.Join(b.Commit(false), s.DropPartitions(id(0, 0).Topic),
		s.DropStrayQueueState(func(topic TopicID) bool { return topic != id(2, 0).Topic })))
	kit.Eq(t, "clamped", kit.Must(s.ClampQueues(id(1, 0), 3))(t), map[string]int64{"q": 9})
	for topic, want := range [][]QueueRun{nil, {{To: 3}}, nil, {{To: 5}, {From: 5, To: 9}}} {
		_, runs, err := s.QueueState(id(byte(topic), 0), "q")
		kit.Check(t, err)
		kit.Eq(t, "runs", runs, want)
	}
}

// Any key and value of a queue is corrupt, or decodes and encodes to the same bytes (F16).
func FuzzQueueValues(f *testing.F) {
	p := id(1, 0)
	f.Add(p.floorKey("q")[partitionPrefix:], QueueFloor{Offset: 1, Cleaned: 2}.encode())
	f.Add(p.runKey("\xff", 3)[partitionPrefix:], QueueRun{3, 5, RecordStatus{Dead, 1, 6, 7, 8, "r"}}.encode())
	const oldSummaryFields = 7 + 3*int(jobtable.FreedSlots)
	f.Add(p.floorKey("q")[partitionPrefix:], make([]byte, floorLength+oldSummaryFields))
	f.Add([]byte{255}, []byte(`{"maxAttempts":-1,"leaseNs":5,"topics":["a"]}`))
	f.Fuzz(func(t *testing.T, k, v []byte) {
		for _, space := range []byte{spaceQueue, spaceQueueState} {
			if err := checkQueueKey(append([]byte{space}, k...), v); err != nil && !errors.Is(err, kafka.ErrCorrupt) {
				t.Fatal(err)
			}
		}
		e, err := decodeQueueEntry(k, v)
		key, value := p.runKey(e.queue, e.run.From), e.run.encode()
		if e.isFloor {
			key, value = p.floorKey(e.queue), e.floor.encode()
		}
		if err != nil {
			return
		}
		if e.floor.Jobs != nil {
			// A summary has an older form too, so it keeps its meaning and not its bytes.
			kit.Eq(t, "summary", kit.Must(decodeQueueEntry(k, value))(t).floor.Jobs, e.floor.Jobs)
			v = append(v[:floorLength:floorLength], value[floorLength:]...)
		}
		if !bytes.Equal(key[partitionPrefix:], k) || !bytes.Equal(value, v) {
			t.Fatalf("%+v is stored as %x, %x", e, key, value)
		}
	})
}
