package costs

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func init() {
	features["a processor of 50 MB"] = func(s *scene) func(int) { return s.runProcessor(s.open(stream.Options{}), 50) }
	features["a remote ledger of 10 MB"] = func(s *scene) func(int) { return s.runProcessor(s.openWithRemote(), 10) }
	features["a remote ledger, compacted weekly"] = weeklyLedger
}

var (
	changes  = state.Input[[]byte]{Topic: "changes", Codec: stream.BytesCodec()}
	accounts = state.Table[[]byte]{Name: "accounts", Codec: stream.BytesCodec()}
	config   = state.Config{Name: "ledger", Dir: "/cache"}
)

func handleChanges(p *state.Processor) {
	changes.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[[]byte]) error {
		accounts.Put(tx, r.Key, r.Value)
		return nil
	})
}

func (s *scene) runProcessor(eng *stream.Engine, megabytes int) func(int) {
	p := kit.Must(state.New(eng, config))(s)
	s.keepCacheOnDisk(p)
	handleChanges(p)
	streamtest.Go(s, p.Run)
	return s.storeAccounts(megabytes, func(string) *state.Processor { return p })
}

// storeAccounts stores values of 10 kB. Each event replaces one.
func (s *scene) storeAccounts(megabytes int, processorOf func(key string) *state.Processor) func(int) {
	const valueBytes = 10_000
	keys := map[*state.Processor][]string{}
	for i := range megabytes * 1_000_000 / valueBytes {
		p := processorOf(fmt.Sprint(i))
		keys[p] = append(keys[p], fmt.Sprint(i))
	}
	for p, keys := range keys {
		for some := range slices.Chunk(keys, 100) {
			kit.Check(s, p.Update(s.Context(), func(_ context.Context, tx *state.Tx) error {
				for _, key := range some {
					accounts.Put(tx, key, s.noise(valueBytes))
				}
				return nil
			}))
		}
	}
	return func(i int) {
		key := fmt.Sprint(13 * i)
		p := processorOf(key)
		kit.Check(s, p.Wait(s.Context(), kit.Must(changes.Send(s.Context(), p, key, s.noise(100)))(s)))
	}
}

func (s *scene) openWithRemote() *stream.Engine {
	return s.open(stream.Options{Remote: &stream.Remote{Store: s.store}})
}

// weeklyLedger has the setting with which the manual lowers the cost of a quiet processor.
func weeklyLedger(s *scene) func(int) {
	eng := s.openWithRemote()
	event := s.runProcessor(eng, 10)
	kit.Check(s, eng.Admin().AlterTopic(s.Context(), "_runnel_state.ledger", map[string]string{"max.compaction.lag.ms": "604800000"}))
	return event
}
