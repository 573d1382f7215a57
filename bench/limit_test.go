package main

import (
	"bytes"
	"compress/flate"
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/internal/batch"
)

// limitOf returns the log that P1's baseline (its limit) writes for n records.
func limitOf(t *testing.T, g *dataset.Generator, n int) []byte {
	t.Helper()
	s, err := machine.NewSpace(filepath.Join(t.TempDir(), "limit"), machine.LogSize(n, dataset.KeySize+g.Size, 1))
	if err != nil {
		t.Fatal(err)
	}
	l := machine.NewLog(s)
	if err := appendAsync(l, g, 0, n); err != nil {
		t.Fatal(err)
	}
	log := slices.Clone(l.Published())
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return log
}

// The baselines do all the encoding work: they write 16 KiB batches that pass the engine's own checks.
func TestLimitWritesBatches(t *testing.T) {
	for _, size := range []int{100, 1 << 10} {
		log := limitOf(t, dataset.NewGenerator(size), 1000)
		records := 0
		for b := machine.NextBatch(log); b != nil; b = machine.NextBatch(log) {
			if _, err := batch.Validate(b, nil, len(b)); err != nil {
				t.Fatal(err)
			}
			log = log[len(b):]
			if len(b) > machine.BatchTarget ||
				len(log) > 0 && len(b) < machine.BatchTarget-2*machine.RecordBound(dataset.KeySize+size) {
				t.Errorf("a batch of %d bytes", len(b))
			}
			records += int(batch.Batch(b).Count())
		}
		if records != 1000 || len(log) > 0 {
			t.Errorf("%d records, %d bytes more", records, len(log))
		}
	}
}

// The baselines are verified as strictly as Runnel is.
func TestFaultyLimitIsNoticed(t *testing.T) {
	g := dataset.NewGenerator(100)
	log := limitOf(t, g, 1000)
	one := len(machine.NextBatch(log))
	two := one + len(machine.NextBatch(log[one:]))
	verify := func(log []byte) error {
		c := dataset.NewChecker(g, 0, 1)
		return errors.Join(machine.CheckLog(log, c), c.Done(1000))
	}
	if err := verify(log); err != nil {
		t.Fatal(err)
	}
	flipped := slices.Clone(log)
	flipped[one+machine.BatchHeader+40] ^= 1
	id := slices.Clone(log)
	id[one+45] ^= 1 // of a producer, which no record shows
	for name, log := range map[string][]byte{
		"nothing":                 nil,
		"a flipped bit":           flipped,
		"a flipped header bit":    id,
		"the last batch cut":      log[:len(log)-1],
		"the first batch lost":    log[one:],
		"a batch doubled":         slices.Concat(log[:one], log),
		"the first two exchanged": slices.Concat(log[one:two], log[:one], log[two:]),
	} {
		if err := verify(log); err == nil {
			t.Errorf("%s: not noticed", name)
		} else {
			t.Logf("%s: %v", name, err)
		}
	}
}

// A full log returns an error and writes nothing beyond its capacity.
func TestLimitFull(t *testing.T) {
	s, err := machine.NewSpace(filepath.Join(t.TempDir(), "limit"), 4<<10)
	if err != nil {
		t.Fatal(err)
	}
	l, g := machine.NewLog(s), dataset.NewGenerator(100)
	if err := appendAsync(l, g, 0, 100); err != machine.ErrSpace {
		t.Errorf("error %v, want %v", err, machine.ErrSpace)
	}
	for err == nil {
		_, err = l.AppendOne(make([]byte, dataset.KeySize), g.Value(0, 0))
	}
	if err != machine.ErrSpace {
		t.Errorf("error %v, want %v", err, machine.ErrSpace)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// All programs are measured with the same records: text that compresses to about half.
func TestRecords(t *testing.T) {
	for _, size := range []int{100, 1 << 10} {
		a, b := dataset.NewGenerator(size), dataset.NewGenerator(size)
		var packed bytes.Buffer
		w, err := flate.NewWriter(&packed, flate.DefaultCompression)
		if err != nil {
			t.Fatal(err)
		}
		seen := map[[dataset.KeySize]byte]bool{}
		for i := range 1000 {
			for shard := range 3 {
				var k, again [dataset.KeySize]byte
				a.Key(&k, shard, i)
				b.Key(&again, shard, i)
				gotShard, gotI, ok := dataset.Origin(k[:])
				if k != again || seen[k] || !ok || gotShard != shard || gotI != i {
					t.Fatalf("shard %d, record %d: keys %x and %x", shard, i, k, again)
				}
				seen[k] = true
				if v := a.Value(shard, i); len(v) != size || !bytes.Equal(v, b.Value(shard, i)) {
					t.Fatalf("shard %d, record %d: values %q and %q", shard, i, v, b.Value(shard, i))
				}
			}
			if _, err := w.Write(a.Value(0, i)); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if share := float64(packed.Len()) / float64(1000*size); share < 0.35 || share > 0.65 {
			t.Errorf("values of %d bytes compress to %.2f", size, share)
		}
	}
}
