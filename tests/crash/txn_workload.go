package crash

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// TxnWorkload runs a script of transactions on a whole engine. After the given share of disk operations (1 is all) it
// takes three images, which keep none, half and all of the unsynced writes.
func TxnWorkload(share float64) Workload {
	return func(h *history) error {
		x := &txnRun{}
		x.history, x.keeps = h, []float64{0, 0.5, 1}
		x.r, x.mu.r = random(h.seed, 60), random(h.seed, 61)
		return x.script(share)
	}
}

const (
	txnGroup = "g" // group of consumers that use Assign
	txnLoop  = "p" // group of Process
)

var (
	txnGroups = []string{txnGroup, txnLoop}
	txnNames  = []string{"first", "second"} // transactional ids
	txnParts  = []stream.TopicPartition{{Topic: "a"}, {Topic: "a", Partition: 1}, {Topic: "b"}}
)

// A txnRun drives an engine from one goroutine, to run a script or to check an image.
type txnRun struct {
	driver[txnModel, *txnModel]
	ids  map[string]stream.Producer
	live map[string]*openTxn // transactions that are open, by id
}

// An openTxn is an open transaction.
type openTxn struct {
	n  int // index in the model
	tx stream.Txn
}

// script creates an empty disk with topics, and then does all acts in random order.
func (x *txnRun) script(rate float64) (err error) {
	x.shape = engineShape{
		SyncInterval: []time.Duration{0, time.Millisecond}[x.r.IntN(2)],
		SyncBytes:    []int64{0, 4 << 10}[x.r.IntN(2)],
	}
	x.disk = newDisk(x.r.Uint64())
	x.mu.want = txnModel{Parts: map[stream.TopicPartition]txnPart{}, IDs: map[string]txnID{}}
	defer func() { err = errors.Join(err, x.closeEngine()) }()
	// No images yet: EngineWorkload covers the creation of topics.
	if err := x.start(); err != nil {
		return err
	}
	for name, n := range map[string]int{"a": 2, "b": 1} {
		config := map[string]string{"segment.bytes": fmt.Sprint(between(x.r, 1, 4) << 10)}
		if err := x.eng.Admin().CreateTopic(context.Background(), name,
			stream.TopicConfig{Partitions: n, Config: config}); err != nil {
			return err
		}
	}
	x.update(func(w *txnModel) {
		for _, tp := range txnParts {
			w.Parts[tp] = txnPart{}
		}
	})
	acts := x.acts()
	for _, i := range append(x.r.Perm(len(acts)), x.r.Perm(len(acts))...) {
		a := acts[i]
		x.setStep(a.name)
		x.setRate(rate)
		if err := a.do(context.Background()); err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
		if err := x.checkPending(); err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
	}
	return nil
}

// start opens the engine and forgets the producers of the previous one.
func (x *txnRun) start() error {
	x.ids, x.live = map[string]stream.Producer{}, map[string]*openTxn{}
	return x.openEngine()
}

// open opens the engine and checks it.
func (x *txnRun) open() error {
	if err := x.start(); err != nil {
		return err
	}
	return x.verifyEngine()
}

// crashAndOpen crashes the engine and opens it on what is left.
func (x *txnRun) crashAndOpen(keep float64) error {
	if err := x.crash(keep); err != nil {
		return err
	}
	return x.open()
}
