package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/bench/peers/store"
	"github.com/runnelmq/runnel/bench/peers/systems/bbolt"
	"github.com/runnelmq/runnel/internal/testkit"
)

// tiny returns the trial of a row at a size that takes milliseconds.
func tiny(t *testing.T, name string) *trial {
	rows := allRows(&options{records: 200, log: 1e5})
	r := rows[slices.IndexFunc(rows, func(r row) bool { return r.Name == name })]
	r.Clients, r.Partitions = min(r.Clients, 4), min(r.Partitions, 4)
	return &trial{row: r, Dir: t.TempDir(), Time: 2 * time.Millisecond, MaxBytes: 20_000, Have: r.Records}
}

// runHere runs a trial in this process, after writing the log that it reads.
func runHere(t *testing.T, tr *trial, s system) error {
	if tr.Records > 0 {
		fill := *tr
		fill.Kind = kindFill
		if err := errors.Join(fill.run(t.Context(), s), fill.close()); err != nil {
			return err
		}
	}
	return errors.Join(tr.run(t.Context(), s), tr.close())
}

// Every embedded system does every workload that it takes part in, and passes the verifier.
func TestEverySystem(t *testing.T) {
	names := strings.Fields("P5/16 P6 P2 P4 P7 P8 P9 P10 P11 partitions/10 growth/consumers/100 growth/group/100 " +
		"jobs/16 jobs/idle")
	for _, s := range append(slices.Clip(systems), consumerMode("Borrow")) {
		for _, name := range names {
			tr := tiny(t, name)
			if s.remote() || !tr.takes(s) {
				continue
			}
			t.Run(s.name+"/"+name, func(t *testing.T) {
				err := runHere(t, tr, s)
				if errors.Is(err, errors.ErrUnsupported) && runtime.GOOS != "linux" {
					t.Skip(err)
				}
				testkit.Check(t, err)
				if _, ok := tr.sample[tr.headline()]; !ok || tr.sample[verified] == 0 {
					t.Errorf("incomplete figures: %v", tr.sample)
				}
			})
		}
	}
}

// A fault delivers a record in its own way.
type fault func(deliver func(value []byte) error, value []byte) error

var faults = map[string]fault{
	"missing": func(func([]byte) error, []byte) error { return nil },
	"doubled": func(deliver func([]byte) error, value []byte) error { return cmp.Or(deliver(value), deliver(value)) },
	"wrong": func(deliver func([]byte) error, value []byte) error {
		value = bytes.Clone(value)
		value[len(value)/2] ^= 1
		return deliver(value)
	},
}

// faultyLog applies a fault to the record at one offset, and to every random read.
type faultyLog struct {
	store.Log
	fault fault
	at    int64
}

func (l faultyLog) spoil(at int64, visit store.Visit) store.Visit {
	return func(key, value []byte, offset int64) error {
		if offset != at {
			return visit(key, value, offset)
		}
		return l.fault(func(value []byte) error { return visit(key, value, offset) }, value)
	}
}

func (l faultyLog) Scan(p int, visit store.Visit) error { return l.Log.Scan(p, l.spoil(l.at, visit)) }

func (l faultyLog) Getter() (store.Get, error) {
	get, err := l.Log.Getter()
	return func(offset int64, visit store.Visit) error { return get(offset, l.spoil(offset, visit)) }, err
}

// A wrong, missing or doubled record fails each workload, as the first and as the last record of a log.
func TestVerifierCatchesFaults(t *testing.T) {
	for _, name := range strings.Fields("P1 P4 P7 P9 P10 P11") {
		for what, fault := range faults {
			for at := range int64(2) {
				tr := tiny(t, name)
				if tr.MaxBytes, tr.Records, tr.Have = 0, min(tr.Records, 2), 2; tr.Kind != kindTransit {
					tr.Time = time.Hour // it ends after two records
				}
				err := runHere(t, tr, system{open: func(ctx context.Context, c store.Config) (store.Log, error) {
					return faultyLog{testkit.Must(bbolt.Open(ctx, c))(t), fault, at}, nil
				}})
				if err == nil {
					t.Errorf("%s: a %s record at offset %d passed", name, what, at)
				}
			}
		}
	}
}
