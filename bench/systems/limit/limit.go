// Package limit adapts the loops that show what the machine can do. They have no segments, indexes or recovery, and
// their files are prepared before the clock starts.
package limit

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"

	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
)

type log struct {
	config store.Config
	mapped []*machine.Log     // by partition
	commit *machine.CommitLog // instead of mapped, for synced callers
	stored []byte             // instead of both, for a log that is opened again
	closes []func() error
}

// Open is a store.Open. A log that exists can only be read, and only its partition 0.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	l := &log{config: c}
	if err := l.open(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func (l *log) file(partition int) string { return filepath.Join(l.config.Dir, strconv.Itoa(partition)) }

func (l *log) open() error {
	c := l.config
	if stored, unmap, err := machine.MapFile(l.file(0)); err == nil {
		l.stored, l.closes = stored, append(l.closes, unmap)
		return nil
	}
	size := machine.LogSize(c.MaxRecords, store.KeySize+c.ValueSize, 1)
	if c.Synced && c.Callers > 0 {
		return l.openWritten(size)
	}
	if runtime.GOOS != "linux" {
		return fmt.Errorf("a mapped log: %w", errors.ErrUnsupported)
	}
	for p := range c.Partitions {
		s, err := machine.NewSpace(l.file(p), size)
		if err != nil {
			return err
		}
		l.mapped, l.closes = append(l.mapped, machine.NewLog(s)), append(l.closes, s.Close)
	}
	return nil
}

// openWritten fills the file with zeros, so that a sync changes no metadata. It writes single pages: larger writes
// create large folios, which make later syncs slower.
func (l *log) openWritten(size int) error {
	f, err := os.Create(l.file(0))
	if err != nil {
		return err
	}
	l.commit, l.closes = &machine.CommitLog{File: f}, append(l.closes, f.Close)
	for page := make([]byte, os.Getpagesize()); size > 0; size -= len(page) {
		if _, err := f.Write(page); err != nil {
			return err
		}
	}
	return f.Sync()
}

func (l *log) Close() (err error) {
	for _, f := range l.closes {
		err = errors.Join(err, f())
	}
	return err
}

func (l *log) Append(key, value []byte) (err error) {
	if l.commit != nil {
		_, err = l.commit.AppendOne(key, value)
	} else {
		_, err = l.mapped[0].AppendOne(key, value)
	}
	return err
}

func (l *log) Writer() (store.Writer, error) { return l, nil }

func (l *log) Add(partition int, key, value []byte) error {
	return l.mapped[partition].Append(key, value, func(int64, error) {})
}

func (l *log) Flush() error {
	for p, m := range l.mapped {
		m.Flush()
		if !l.config.Synced {
			continue
		}
		f, err := os.Open(l.file(p))
		if err != nil {
			return err
		}
		if err := errors.Join(machine.Datasync(f), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

func (l *log) Scan(partition int, visit store.Visit) (err error) {
	data := l.stored
	if l.mapped != nil {
		data = l.mapped[partition].Published()
	} else if l.commit != nil {
		if data, err = os.ReadFile(l.file(0)); err != nil {
			return err
		}
	}
	return scan(data, l.config.Borrow, visit)
}

func scan(data []byte, borrow bool, visit store.Visit) error {
	var rs []stream.Record
	for b := machine.NextBatch(data); b != nil; b = machine.NextBatch(data) {
		data = data[len(b):]
		if !borrow {
			b = bytes.Clone(b)
		}
		if err := machine.CheckBatch(b); err != nil {
			return err
		}
		rs = machine.Decode(b, "", 0, rs)
		for i := range rs {
			if err := visit(rs[i].Key, rs[i].Value, rs[i].Offset); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *log) Follow(context.Context, store.Visit) error { return errors.ErrUnsupported }

// Getter checks and indexes every record first, so that a read is one lookup and one copy.
func (l *log) Getter() (store.Get, error) {
	var index [][2][]byte
	err := scan(l.stored, true, func(key, value []byte, _ int64) error {
		index = append(index, [2][]byte{key, value})
		return nil
	})
	return func(offset int64, visit store.Visit) error {
		return visit.Joined(store.Join(index[offset][0], index[offset][1]), offset)
	}, err
}
