package statelog

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// memoryLog is a partition. A record without a key stands for one that is aborted or removed.
type memoryLog struct {
	mu      sync.Mutex
	records []stream.Record // by offset, also the trimmed ones
	start   int64
	stable  int64 // if not 0, Bounds shows an open transaction there

	loses    func(*stream.Record) bool // fails the append of one record
	onRead   func()
	onAppend func()
}

func newLog(t testing.TB) *memoryLog {
	log := new(memoryLog)
	kit.Check(t, Create(t.Context(), log))
	return log
}

var errBroker = errors.New("the broker has failed")

func (l *memoryLog) Append(_ context.Context, records []stream.Record) (offsets []int64, err error) {
	if l.onAppend != nil {
		l.onAppend()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range records {
		if l.loses != nil && l.loses(&r) {
			err = errBroker
			continue
		}
		r.Offset = int64(len(l.records))
		r.Timestamp = time.Now()
		r.Value = bytes.Clone(r.Value)
		l.records = append(l.records, r)
		offsets = append(offsets, r.Offset)
	}
	return offsets, err
}

func (l *memoryLog) Read(_ context.Context, from int64, _ stream.Isolation) ([]stream.Record, int64, error) {
	if once := l.onRead; once != nil {
		l.onRead = nil
		once()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	next := min(from+3, int64(len(l.records)))
	if from < l.start || from >= next {
		return nil, 0, kafka.ErrOffsetOutOfRange
	}
	return l.records[from:next], next, nil
}

func (l *memoryLog) Bounds(_ context.Context, isolation stream.Isolation) (start, end int64, _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if isolation == stream.ReadCommitted && l.stable > 0 {
		return l.start, l.stable, nil
	}
	return l.start, int64(len(l.records)), nil
}

func (l *memoryLog) Trim(_ context.Context, before int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.start = max(l.start, before)
	return nil
}

// part returns a copy with the offsets [start, end).
func (l *memoryLog) part(start, end int) *memoryLog {
	return &memoryLog{records: slices.Clone(l.records[:end]), start: int64(start)}
}

// keeper is a store with its writer.
type keeper struct {
	testing.TB
	*Writer
	store *meta.Store
	at    Position
	close func()

	running sync.WaitGroup
}

// newKeeper has an empty store, and has not claimed the log.
func newKeeper(t testing.TB, log Log) *keeper {
	ctx, stop := context.WithCancelCause(t.Context())
	k := &keeper{TB: t, Writer: NewWriter(ctx, stop, log, 1000)}
	k.store = kit.Must(meta.Open(meta.Options{
		FS: vfs.NewMemory(), Dir: "/meta", Ballast: "/ballast", Create: true, IsCache: true, Recorder: k.Writer,
	}))(t)
	k.close = sync.OnceFunc(func() {
		stop(nil)
		k.running.Wait()
		_ = k.store.Close()
	})
	t.Cleanup(k.close)
	return k
}

func (k *keeper) start(term Term, at Position) {
	k.at = at
	k.Start(k.store, term, at)
	k.running.Go(k.Run)
}

func tryTakeOver(t testing.TB, log Log, options ...func(*Reader)) (*keeper, error) {
	k := newKeeper(t, log)
	ctx := k.ctx
	reader := NewReader(log, k.store)
	for _, apply := range options {
		apply(reader)
	}
	if err := reader.CatchUp(ctx); err != nil {
		k.close()
		return nil, err
	}
	term := kit.Must(Claim(ctx, log))(t)
	at, err := reader.Finish(ctx, term)
	k.start(term, at)
	return k, err
}

func takeOver(t testing.TB, log Log) *keeper {
	t.Helper()
	return kit.Must(tryTakeOver(t, log))(t)
}

// batch sets a key of about this size.
func (k *keeper) batch(name string, size int) *meta.Batch {
	b := k.store.NewBatch()
	b.SetQueue(name, meta.Queue{MaxAttempts: 1, Lease: 1, DeadLetter: strings.Repeat("x", size)})
	return b
}

func (k *keeper) set(name string, size int) { kit.Check(k, k.batch(name, size).Commit(true)) }
func (k *keeper) confirm() error            { return k.Confirm(k.Context()) }

func (k *keeper) commit(name string, size int) {
	k.Helper()
	k.set(name, size)
	kit.Check(k, k.confirm())
}

func (k *keeper) produce(records []stream.Record) error {
	_, err := k.log.Append(k.Context(), records)
	return err
}

// state returns the size of each key.
func (k *keeper) state() map[string]int {
	sizes := map[string]int{}
	for name, q := range kit.Must(k.store.Queues())(k) {
		sizes[name] = len(q.DeadLetter)
	}
	return sizes
}

func (*memoryLog) LinkBytes(context.Context, int) int { return 1 << 30 }
