package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// syncedSends are the ways to send a record and wait for its sync.
var syncedSends = []func(ctx context.Context, p stream.Producer, r *stream.Record) error{
	func(ctx context.Context, p stream.Producer, r *stream.Record) error {
		_, err := p.ProduceSync(ctx, r)
		return err
	},
	func(ctx context.Context, p stream.Producer, r *stream.Record) error {
		_, err := p.ProduceAll(ctx, []stream.Record{*r}, nil)
		return err
	},
	func(ctx context.Context, p stream.Producer, r *stream.Record) error {
		p.Produce(ctx, r, nil)
		return p.Flush(ctx)
	},
}

// With no option set, a power cut takes no record that a consumer has got. The power is cut whenever a poll returns, while syncs take
// their time. (B5)
func TestPowerCutTakesNoRecordThatWasRead(t *testing.T) {
	kit.EachSeed(t, kit.Rounds(2, 20), func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			const perWriter = 4
			disk := vfs.NewSim(r.Uint64())
			eng := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1})))(t)
			defer eng.Close()
			internals.Broker(eng).Injection.SetSyncFault(func(context.Context, stream.TopicPartition) error {
				time.Sleep(5 * time.Millisecond)
				return nil
			})
			rig.Create(t, eng, "orders", 2)
			c := kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{Topics: []string{"orders"}}))(t)

			var writers sync.WaitGroup
			defer writers.Wait()
			for i, send := range slices.Concat(syncedSends, syncedSends) {
				var config stream.ProducerConfig
				if i >= len(syncedSends) {
					config.Name = fmt.Sprint("writer-", i)
				}
				p, pause := rig.NewProducer(t, eng, config), time.Duration(r.IntN(40))*time.Millisecond
				writers.Go(func() {
					for n := range perWriter {
						time.Sleep(pause)
						order := fmt.Append(nil, i, n)
						rig.Report(t, send(t.Context(), p, &stream.Record{Topic: "orders", Key: order, Value: order}))
					}
				})
			}

			var read []string
			for len(read) < 2*len(syncedSends)*perWriter {
				read = append(read, rig.Poll(t, c, 100)...)
				after := kit.Must(stream.Open("/data", internals.OnFS(disk.Cut(vfs.Cut{}), stream.Options{MinFree: -1})))(t)
				kept := rig.Values(rig.ReadAll(t, after, rig.TP("orders", 0), rig.TP("orders", 1)))
				kit.Check(t, after.Close())
				for _, order := range read {
					if !slices.Contains(kept, order) {
						t.Fatalf("B5: a consumer got %q, and a power cut took it", order)
					}
				}
			}
		})
	})
}
