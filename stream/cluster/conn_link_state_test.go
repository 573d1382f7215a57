package cluster_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	blobInput  = state.Input[[]byte]{Topic: "in", Codec: stream.BytesCodec()}
	blobOutput = state.Output[[]byte]{Topic: "out", Codec: stream.BytesCodec()}
	blobTable  = state.Table[[]byte]{Name: "blobs", Codec: stream.BytesCodec()}
)

func farConfig(t *testing.T) state.Config {
	return state.Config{Name: "far", Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))}
}

// amplify makes a processor write 4 kB for each record.
func amplify(p *state.Processor) {
	blobInput.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[[]byte]) error {
		blobTable.Put(tx, r.Key, make([]byte, 2000))
		blobOutput.Produce(tx, r.Key, make([]byte, 2000))
		return nil
	})
}

func requireBlobs(ctx context.Context, t *testing.T, p *state.Processor, want int) {
	t.Helper()
	kit.Check(t, p.View(ctx, func(v *state.View) error {
		got := 0
		for range blobTable.Scan(v, state.Range{}) {
			got++
		}
		kit.Eq(t, "keys", got, want)
		return nil
	}))
}

func TestFarProcessorCommitsABacklog(t *testing.T) {
	kit.Slow(t)
	for _, count := range kit.Size([]int{1}, []int{1, 8}) {
		onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
			records := kit.Size(400, 2000)
			storeInBatches(t, b.Engine, 8, 16<<10, noise("in", records, 1))
			create(t, b.Engine, "out", 4)
			shards := kit.Must(state.NewShards(b.client, farConfig(t), count, amplify))(t)
			defer runUntilStopped(ctx, t, shards.Run)()
			kit.Check(t, shards.CatchUp(ctx))
			awaitEachKeyOnce(ctx, t, b.Engine, "out", records)
		})
	}
}

func TestFarTimersShrinkAndGrow(t *testing.T) {
	kit.Slow(t)
	onLink(t, slowlink.Config{Rate: fast, RoundTrip: roundTrip}, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "out", 1)
		p := kit.Must(state.New(b.client, farConfig(t)))(t)
		timer := state.Timer[int]{Name: "timer"}
		timer.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[int]) error {
			blobOutput.Produce(tx, due.Key, make([]byte, 10_000))
			return nil
		})
		defer runUntilStopped(ctx, t, p.Run)()
		const timers = 150
		for round, rate := range []int{fast, slowest, fast} {
			b.link.SetRate(rate)
			start := time.Now()
			kit.Check(t, p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
				for i := range timers {
					timer.Set(tx, fmt.Sprint(round, "/", i), start.Add(time.Second), 0)
				}
				return nil
			}))
			awaitEachKeyOnce(ctx, t, b.Engine, "out", (round+1)*timers)
			if took := time.Since(start); round == 2 && took > 4*time.Second {
				t.Errorf("round %d took %v", round, took)
			}
		}
	})
}

// At 128 kbit/s, a batch of 1 MB takes longer than Config.Idle.
func TestFarProcessorKeepsTheOrderOfTime(t *testing.T) {
	for _, batchBytes := range kit.Size([]int{16 << 10}, []int{16 << 10, 1 << 20}) {
		onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
			rs := noise("in", kit.Size(300, 3000), 2000)
			for i := range rs {
				rs[i].Timestamp = time.Now().Add(time.Duration(i-len(rs)) * time.Second)
			}
			storeInBatches(t, b.Engine, 4, batchBytes, rs)
			p := kit.Must(state.New(b.client, farConfig(t)))(t)
			window := state.Window[int]{Name: "counts", Size: time.Minute}
			window.Handle(p, func(context.Context, *state.Tx, state.Windowed[int]) error { return nil })
			var handled, misplaced, late int
			blobInput.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[[]byte]) error {
				if r.Key != strconv.Itoa(handled) {
					misplaced++
				}
				if _, isLate := window.Add(tx, "", r.Time, func(n *int) { *n++ }); isLate {
					late++
				}
				handled++
				return nil
			})
			defer runUntilStopped(ctx, t, p.Run)()
			kit.Check(t, p.CatchUp(ctx))
			kit.Eq(t, "handled, misplaced, late", []int{handled, misplaced, late}, []int{len(rs), 0, 0})
			// CatchUp fetches some input too, to see whether any is left.
			if _, down := b.link.Traffic(); down > int64(len(rs))*2200+1<<20 {
				t.Errorf("%d bytes were fetched", down)
			}
		})
	}
}

func TestFarProcessorPassesAnOpenTransaction(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		create(t, b.Engine, "in", 2)
		create(t, b.Engine, "out", 1)
		config := stream.ProducerConfig{TransactionalID: "open", Partitioner: stream.ManualPartitioner(), TransactionTimeout: 10 * time.Minute}
		tx := kit.Must(newProducer(t, b.Engine, config).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "in", Partition: 1}))(t)
		kit.Must(produceAll(t, b.Engine, stream.ProducerConfig{Partitioner: config.Partitioner}, noise("in", 10, 10_000)))(t)
		p := kit.Must(state.New(b.client, farConfig(t)))(t)
		amplify(p)
		defer runUntilStopped(ctx, t, p.Run)()
		awaitEachKeyOnce(ctx, t, b.Engine, "out", 10)
		kit.Check(t, tx.Commit(ctx))
	})
}

// storeBlobs gives the processor a state in batches of up to 1 MB, whose keys are all under "user".
func storeBlobs(ctx context.Context, t *testing.T, e *stream.Engine, count, keyBytes, valueBytes int) {
	config := farConfig(t)
	config.Producer = stream.ProducerConfig{BatchSize: 1 << 20, Linger: time.Second}
	p := kit.Must(state.New(e, config))(t)
	defer runUntilStopped(ctx, t, p.Run)()
	kit.Check(t, p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
		for i := range count {
			blobTable.Put(tx, state.Key("user", fmt.Sprintf("%0*d", keyBytes, i)), make([]byte, valueBytes))
		}
		return nil
	}))
}

func TestFarProcessorLoadsStateAndLookups(t *testing.T) {
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		storeBlobs(ctx, t, b.Engine, 100, 3, 10_000)
		storeInBatches(t, b.Engine, 1, 1<<20, noise("lookup", 100, 10_000))
		var log kit.Log
		config := state.Config{Name: "far", Logger: slog.New(slog.NewTextHandler(&log, nil))}
		owner := kit.Must(state.New(b.client, config))(t)
		lookup := state.Lookup[[]byte]{Topic: "lookup", Codec: stream.BytesCodec()}
		lookup.Follow(owner)
		defer runUntilStopped(ctx, t, owner.Run)()
		config.ReadOnly = true
		reader := kit.Must(state.New(b.client, config))(t)
		defer runUntilStopped(ctx, t, reader.Run)()

		kit.Check(t, owner.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			if value, ok := lookup.Get(tx, "99"); ok {
				blobTable.Put(tx, "found", value)
			}
			return nil
		}))
		kit.Check(t, reader.CatchUp(ctx))
		requireBlobs(ctx, t, reader, 101)
		if strings.Contains(log.String(), "offline") {
			t.Errorf("a slow load was taken for an outage:\n%s", log.String())
		}
	})
}

func TestFarImportAndExport(t *testing.T) {
	kit.Slow(t)
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		source := streamtest.New(t)
		keys := kit.Size(130, 600)
		storeBlobs(ctx, t, source, keys, 3, 10_000)
		var file, back bytes.Buffer
		kit.Check(t, state.Export(ctx, source, "far", &file, state.ExportOptions{}))
		lines := strings.Count(file.String(), "\n")
		kit.Must(state.Import(ctx, b.client, "far", &file, state.ImportOptions{}))(t)
		kit.Check(t, state.Export(ctx, b.client, "far", &back, state.ExportOptions{}))
		kit.Eq(t, "lines", strings.Count(back.String(), "\n"), lines)

		p := kit.Must(state.New(b.Engine, farConfig(t)))(t)
		defer runUntilStopped(ctx, t, p.Run)()
		requireBlobs(ctx, t, p, keys)
	})
}

// The first call can fail with its transaction, as an Update does.
func TestFarErase(t *testing.T) {
	kit.Slow(t)
	onSlowLinks(t, func(ctx context.Context, t *testing.T, b *farBroker) {
		storeBlobs(ctx, t, b.Engine, 130, 10_000, 1)
		p := kit.Must(state.New(b.client, farConfig(t)))(t)
		defer runUntilStopped(ctx, t, p.Run)()
		err := p.Erase(ctx, "user")
		if stream.NeedsAbort(err) {
			err = p.Erase(ctx, "user")
		}
		kit.Is(t, err, stream.ErrNotErased)
		requireBlobs(ctx, t, p, 0)
	})
}
