package crashtest

import (
	"fmt"
	"io/fs"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// D1: a partition fails and loses a marker that was not durable yet. The id's next transaction writes there before
// anybody has written that marker again, and ends the other way: each of the two is seen as it was answered.
func TestLostMarkerAndTheNextTransaction(t *testing.T) {
	for _, commits := range [][]bool{{true, false}, {false, true}} {
		t.Run(fmt.Sprint(commits), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { lostMarker(t, commits[0], commits[1]) })
		})
	}
}

func lostMarker(t *testing.T, first, second bool) {
	ctx := t.Context()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	disk := vfs.NewSim(1)
	eng, err := stream.Open(engineDir, &stream.Options{FS: disk, MinFree: -1, SyncInterval: time.Hour})
	check(err)
	defer func() { check(eng.Close()) }()
	check(eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{Partitions: 1}))
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "id"})
	check(err)
	send := func(value string) stream.Txn {
		tx, err := p.Begin(ctx)
		check(err)
		_, err = tx.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte(value), Acks: stream.AcksSynced})
		check(err)
		return tx
	}
	end := func(tx stream.Txn, commit bool) {
		call := tx.Abort
		if commit {
			call = tx.Commit
		}
		for {
			err := call(ctx)
			if stream.IsRetriable(err) {
				time.Sleep(50 * time.Millisecond)
				continue
			}
			check(err)
			return
		}
	}
	end(send("one"), first)

	failed := false
	disk.Inject(func(op vfs.Op) error {
		if op.Kind != vfs.OpSync || !isSegment(op.Name) || failed {
			return nil
		}
		failed = true
		return &fs.PathError{Op: "sync", Path: op.Name, Err: syscall.EIO}
	})
	other, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	if _, err := other.ProduceSync(ctx, &stream.Record{
		Topic: "a", Value: []byte("outside"), Acks: stream.AcksSynced,
	}); err == nil || !failed {
		t.Fatalf("the sync has not failed (%t): %v", failed, err)
	}
	for { // the partition opens again by itself
		hs, err := eng.Admin().Health(ctx)
		check(err)
		if !slices.ContainsFunc(hs, func(h stream.PartitionHealth) bool { return h.State != stream.PartitionOK }) {
			break
		}
		time.Sleep(time.Millisecond)
	}
	tx, err := p.Begin(ctx)
	check(err)
	for {
		_, err = tx.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("two"), Acks: stream.AcksSynced})
		if !stream.IsRetriable(err) && !stream.NeedsAbort(err) {
			break
		}
		end(tx, false) // the last one is still being ended
		time.Sleep(50 * time.Millisecond)
		tx, err = p.Begin(ctx)
		check(err)
	}
	check(err)
	end(tx, second)

	tp := stream.TopicPartition{Topic: "a"}
	ends, err := eng.Admin().EndOffsets(ctx, tp)
	check(err)
	got, err := readAs(ctx, eng, []stream.TopicPartition{tp}, ends, stream.ReadCommitted)
	check(err)
	var is, want []string
	for _, r := range got[tp] {
		is = append(is, string(r.Value))
	}
	if first {
		want = append(want, "one")
	}
	if second {
		want = append(want, "two")
	}
	if is = slices.DeleteFunc(is, func(s string) bool { return s == "outside" }); !slices.Equal(is, want) {
		t.Errorf("D1: %q is seen, want %q", is, want)
	}
}
