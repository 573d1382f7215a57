package state_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/processor/repair"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Each shard has one owner and one standby, and any instance can wait for any record.
func TestShardsSpreadOverInstances(t *testing.T) {
	everywhere(t, func(r *rig) {
		a := r.join("a", 6, summing)
		a.catchUp()
		r.sendMany(60, 30)
		r.settle()
		a.wantEach(30, 2)

		b := r.join("b", 6, summing)
		r.spread()
		before := a.owners()
		c := r.join("c", 6, summing)
		r.spread()
		a.wantOwners("aabbcc")
		for i, owner := range c.owners() {
			if owner != "c" {
				kit.Eq(r, "the owner of a shard that need not move", owner, before[i])
			}
		}

		for shard, owner := range b.owners() {
			key := a.keyIn(shard)
			receipt := kit.Must(events.Send(r.Context(), c.For(""), key, event{N: 1}))(r)
			copies := 0
			for _, m := range []*member{a, b, c} {
				kit.Check(r, m.For("").Wait(r.Context(), receipt))
				n, err := m.sumOf(key)
				if other, ok := errors.AsType[*state.NotOwnerError](err); ok {
					kit.Eq(r, "the address", other.Address, owner)
					continue
				}
				kit.Eq(r, "the sum", kit.Must(n, err)(r), 3)
				copies++
			}
			kit.Eq(r, "copies", copies, 2)
			r.send(key, -1)
		}

		a.run.stop()
		r.sendMany(30, 30)
		r.spread()
		b.wantOwners("bbbccc")
		b.catchUp()
		b.wantEach(30, 3)
	})
}

// slowLoader is a client that reads no state before mayLoad is closed.
type slowLoader struct {
	stream.Client
	mayLoad chan struct{}
}

func (c slowLoader) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	if config.Group == "" {
		if err := chans.Await(ctx, c.mayLoad); err != nil {
			return nil, err
		}
	}
	return c.Client.NewConsumer(ctx, config)
}

// An instance gets no shard, and is not ready, until it has loaded. Meanwhile it names the owner. The shards that stay keep their terms.
func TestShardMovesOnlyToWarmInstance(t *testing.T) {
	everywhere(t, func(r *rig) {
		a := r.join("a", 4, summing)
		a.catchUp()
		r.sendMany(20, 20)
		slow := slowLoader{r.connect(), make(chan struct{})}
		r.client, r.config.Address = slow, "b"
		b := r.startShards(4, summing)
		r.spread()
		b.wantOwners("aaaa")
		_, err := b.sumOf("k0")
		kit.Says(r, err, state.ErrNotOwner, `"a"`)
		limited, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		kit.Is(r, b.Ready(limited), context.DeadlineExceeded)

		close(slow.mayLoad)
		kit.Check(r, b.Ready(r.Context()))
		kit.Advance(2 * time.Second)
		b.wantOwners("aabb")
		b.wantEach(20, 1)
		kit.Eq(r, "terms", r.log.Count("is the processor's owner"), 6)
		kit.Eq(r, "failures", r.log.Count("error="), 0)
	})
}

// A shard that moves commits its running call first, so no handler runs twice.
func TestHandoverRepeatsNoCall(t *testing.T) {
	everywhere(t, func(r *rig) {
		var calls atomic.Int32
		slow := func(p *state.Processor) {
			events.Handle(p, func(ctxType, *state.Tx, record) error {
				calls.Add(1)
				time.Sleep(4 * time.Second)
				return nil
			})
		}
		a := r.join("a", 2, slow)
		a.catchUp()
		r.send(a.keyIn(0), 1)
		r.send(a.keyIn(1), 1)
		b := r.join("b", 2, slow)
		r.spread()
		b.catchUp()
		b.wantOwners("ab")
		kit.Eq(r, "calls", calls.Load(), 2)
	})
}

// staleMember is a client whose members take a second to tell their generation.
type staleMember struct{ stream.Client }

type staleConsumer struct{ stream.Consumer }

func (c staleMember) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	consumer, err := c.Client.NewConsumer(ctx, config)
	return staleConsumer{consumer}, err
}

func (c staleConsumer) Group() stream.GroupMetadata {
	defer time.Sleep(time.Second)
	return c.Consumer.Group()
}

func TestRebalanceAbortsNoCommitOfShards(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.client = staleMember{r.client}
		m := r.startShards(2, summing)
		r.spread()
		r.sendMany(10, 10)
		kit.Advance(200 * time.Millisecond)
		r.join("passive", 2, nil)
		m.catchUp()
		kit.Eq(r, "failed commits", r.log.Count("has failed"), 0)
	})
}

// Instances on a served engine and on its clients share the shards, whichever kind comes or goes.
func TestShardsOnEngineAndItsClients(t *testing.T) {
	kit.Slow(t)
	t.Parallel()
	inBubble(t, true, func(r *rig) {
		a := r.join("a", 6, summing)
		a.catchUp()
		r.client, r.config.Address = r.eng, "b"
		b := r.startShards(6, summing)
		r.sendMany(20, 20)
		r.spread()
		c := r.join("c", 6, summing)
		r.spread()
		c.wantOwners("aabbcc")
		before := r.footprint()
		r.spread()
		kit.Eq(r, "a group at rest", r.footprint(), before)

		b.run.stop()
		r.sendMany(20, 20)
		r.spread()
		c.wantOwners("aaaccc")
		c.catchUp()
		c.wantEach(20, 2)
	})
}

// A ledger has no input whose partitions could stand for its shards.
func TestShardsWithoutInputs(t *testing.T) {
	everywhere(t, func(r *rig) {
		all := []*member{r.join("a", 4, nil), r.join("b", 4, nil)}
		r.spread()
		all[0].wantOwners("aabb")
		for i := range 10 {
			key := fmt.Sprint("k", i)
			kit.Must(forwarded(all, func(m *member) error {
				return m.For(key).Update(r.Context(), func(_ ctxType, tx *state.Tx) error {
					sums.Put(tx, key, 1)
					return nil
				})
			}))(r)
		}
		all[0].run.stop()
		r.spread()
		all[1].wantEach(10, 1)
		all[1].run.stop()

		r.config.Partitioner = stream.CRC32Partitioner()
		kit.Says(r, r.startShards(4, nil).run.wait(), stream.ErrInvalidConfig, "set stream.KeyPartitioner(), or")
	})
}

// A script gives way to the service, and a deploy can add an input.
func TestShardsThroughChangesOfInputs(t *testing.T) {
	everywhere(t, func(r *rig) {
		passive := r.join("g", 2, nil)
		passive.wantOwners("gg")
		old := r.join("a", 2, summing)
		r.spread()
		passive.wantOwners("aa")
		r.sendMany(10, 10)
		passive.catchUp()
		synctest.Wait()
		old.wantEach(10, 1)

		r.config.Producer.Partitioner = stream.ManualPartitioner() // which is only for the outputs
		more := state.Input[event]{Topic: "more"}
		next := r.join("b", 2, func(p *state.Processor) {
			summing(p)
			more.Handle(p, addToSum)
		})
		for i := range 10 {
			kit.Must(more.Send(r.Context(), next.For(""), fmt.Sprint("k", i), event{N: 1}))(r)
		}
		r.spread()
		passive.wantOwners("ab")
		old.run.stop()
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 6})
		r.sendMany(10, 10)
		next.catchUp()
		next.wantEach(10, 3)

		r.ensure(events.Topic, stream.TopicConfig{Partitions: 7})
		kit.Says(r, next.run.wait(), stream.ErrInvalidConfig, "--topic events --partitions 8")
	})
}

func TestScriptLeavesShardsToTimers(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.join("a", 2, func(p *state.Processor) { reminder.Handle(p, printDue) })
		passive := r.join("g", 2, nil)
		r.spread()
		passive.wantOwners("aa")
	})
}

// A shard that was fenced writes again only when the group has confirmed its owner.
func TestFencedShardAsksItsGroup(t *testing.T) {
	everywhere(t, func(r *rig) {
		m := r.startShards(2, summing)
		r.spread()
		generation := func() int32 { return kit.Must(r.eng.Admin().Groups(r.Context(), "p"))(r)[0].Generation }
		before := generation()
		kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{TransactionalID: stateTopic + "@1"}))(r)
		r.sendMany(10, 10)
		m.catchUp()
		m.wantEach(10, 1)
		kit.Eq(r, "the group was asked", generation() > before, true)
		kit.Eq(r, "terms", r.log.Count("is the processor's owner"), 3)
	})
}

// A handler that fails or hangs holds up neither the other shards nor their move, and the metrics name its shard.
func TestStuckShardStopsNoOther(t *testing.T) {
	everywhere(t, func(r *rig) {
		mayReturn := make(chan struct{})
		program := func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				switch e.Value.N {
				case -1:
					return errBroken
				case -2:
					<-mayReturn
				}
				return addToSum(ctx, tx, e)
			})
		}
		a := r.join("a", 3, program)
		defer close(mayReturn)
		a.catchUp()
		r.send(a.keyIn(0), -2)
		r.send(a.keyIn(1), -1)
		r.send(a.keyIn(1), 1)
		kit.Check(r, a.For("").Wait(r.Context(), r.send(a.keyIn(2), 1)))
		kit.Advance(time.Second)

		m := r.metrics()
		kit.Eq(r, "stuck", []string{m.Stuck, m.Shards[1].Stuck, m.Shards[2].Stuck}, []string{"events-1 offset 0", "events-1 offset 0", ""})
		kit.Eq(r, "lags", []int64{m.Lag, m.Shards[0].Lag, m.Shards[1].Lag, m.Shards[2].Lag}, []int64{3, 1, 2, 0})

		b := r.join("b", 3, summing)
		kit.Check(r, b.Ready(r.Context()))
		r.spread()
		a.run.cancel()
		kit.Advance(3 * time.Second)
		kit.Eq(r, "the owners of the shards that have stopped", b.owners()[1:], []string{"b", "b"})
		b.catchUp()
		kit.Eq(r, "the sum", kit.Must(b.sumOf(a.keyIn(0)))(r), -2)
	})
}

// The error of one shard ends the others, which do not see it as the cause.
func TestErrorOfShardEndsRun(t *testing.T) {
	onEngine(t, func(r *rig) {
		var cause error
		m := r.startShards(2, func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, _ *state.Tx, e record) error {
				if e.Partition == 1 {
					runtime.Goexit()
				}
				<-ctx.Done()
				cause = context.Cause(ctx)
				return cause
			})
		})
		for shard := range 2 {
			r.send(m.keyIn(shard), 1)
			kit.Advance(time.Second)
		}
		kit.Contains(r, m.run.wait().Error(), "has ended the goroutine")
		kit.Is(r, cause, context.Canceled)
	})
}

// A refusal changes no topic, since partitions cannot be taken away again.
func TestShardsRefuseOtherCounts(t *testing.T) {
	everywhere(t, func(r *rig) {
		wantRefusal := func(n int, text string) {
			r.Helper()
			before := r.footprint()
			m := r.startShards(n, summing)
			kit.Says(r, m.run.wait(), stream.ErrInvalidConfig, text)
			kit.Says(r, m.CatchUp(r.Context()), stream.ErrInvalidConfig, text)
			kit.Eq(r, "after a refusal", r.footprint(), before)
		}
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 6})
		wantRefusal(4, "a multiple of 4 partitions, and events has 6")
		wantRefusal(4, "read them with one shard first")
		two := r.startShards(2, summing)
		r.settle()
		two.run.stop()
		wantRefusal(1, "has 2 shards, and this program has no shards")
		wantRefusal(6, "--shards 6")

		r.ensure(stateTopic, stream.TopicConfig{Partitions: 6})
		wantRefusal(2, "has 6 partitions, and must have one for each of its 2 shards")
		kit.Says(r, r.startShards(6, nil).run.wait(), stream.ErrInvalidConfig, "has 2 shards")
		for _, stored := range r.read(stateTopic) {
			kit.Eq(r, "an added partition has a state", stored.Partition >= 2, false)
		}

		r.config.Name = "empty"
		r.ensure("_runnel_state.empty", stream.TopicConfig{Partitions: 3})
		wantRefusal(1, "has 3 partitions, and must have one")

		r.config.Name = "whole"
		r.book("a")
		wantRefusal(2, "has no shards, and this program has 2 shards")
		kit.Eq(r, "the sum in one shard", kit.Must(r.startShards(1, nil).sumOf("a"))(r), 1)
	})
}

func TestShardsRefuseMistakes(t *testing.T) {
	onEngine(t, func(r *rig) {
		for _, n := range []int{-1, 0, 3, 2 * state.MaxShards} {
			_, err := state.NewShards(r.client, state.Config{Name: "p", Topic: stream.TopicConfig{Partitions: 4096}}, n, summing)
			kit.Is(r, err, stream.ErrInvalidConfig)
		}
		uneven := kit.Must(state.NewShards(r.client, r.config, 2, nil))(r)
		summing(uneven.All()[1])
		kit.Says(r, uneven.Run(r.Context()), stream.ErrInvalidConfig, "other inputs")
		kit.Says(r, uneven.For("").Run(r.Context()), stream.ErrInvalidConfig, "by itself")

		m := r.startShards(2, summing)
		kit.Says(r, m.Run(r.Context()), stream.ErrInvalidConfig, "running already")
		kit.Is(r, m.All()[0].Update(r.Context(), func(ctx ctxType, _ *state.Tx) error {
			return m.All()[1].Update(ctx, func(ctxType, *state.Tx) error { return nil })
		}), stream.ErrUnsupported)

		m.run.stop()
		r.launch(m.Run)
		r.sendMany(4, 4)
		m.catchUp()
		m.wantEach(4, 1)
	})
}

// lookupCounter counts the consumers that subscribe without a group.
type lookupCounter struct {
	stream.Client
	count atomic.Int32
}

func (c *lookupCounter) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	if config.Group == "" && len(config.Topics) > 0 {
		c.count.Add(1)
	}
	return c.Client.NewConsumer(ctx, config)
}

func TestShardsShareLookups(t *testing.T) {
	rates := state.Lookup[int64]{Topic: "rates"}
	everywhere(t, func(r *rig) {
		r.ensure(rates.Topic, stream.TopicConfig{Cleanup: stream.CleanupCompact})
		counter := &lookupCounter{Client: r.client}
		r.client = counter
		m := r.startShards(4, func(p *state.Processor) {
			rates.Follow(p)
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				e.Value.N, _ = rates.Get(tx, "all")
				return addToSum(ctx, tx, e)
			})
		})
		m.catchUp()
		for _, rate := range []string{"1", "10"} {
			streamtest.ProduceRecords(r, r.eng, rates.Topic, price("all", rate))
			r.sendMany(20, 20)
			r.settle()
		}
		m.wantEach(20, 11)
		kit.Eq(r, "copies", counter.count.Load(), 1)
	})
}

// An instance deletes the caches of the shards that leave it, unless one has what the log has lost.
func TestShardCachesFollowTheirShards(t *testing.T) {
	onEngine(t, func(r *rig) {
		root := r.TempDir()
		joinWithDir := func(address string) *member {
			r.config.Dir = filepath.Join(root, address)
			defer r.spread()
			return r.join(address, 3, summing)
		}
		caches := func(pattern string) int { return len(kit.Must(filepath.Glob(filepath.Join(root, pattern)))(r)) }
		all := []*member{joinWithDir("a"), joinWithDir("b"), joinWithDir("c")}
		kit.Eq(r, "caches", []int{caches("*/*.state"), caches("a/*.state")}, []int{6, 2})
		r.sendMany(20, 20)
		r.settle()
		for _, m := range all {
			m.run.stop()
			r.spread()
		}
		file := r.export()
		kit.Eq(r, "an export from some caches", kit.Must(r.tryExport(state.ExportOptions{Cache: filepath.Join(root, "a")}))(r), file)
		kit.Eq(r, "shards without one", r.log.Count("is exported from the state topic"), 1)

		kit.Check(r, repair.Delete(r.Context(), r.client, "p"))
		kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), events.Topic))
		for _, address := range []string{"d", "e", "f", "c"} {
			all[0] = joinWithDir(address)
		}
		kit.Eq(r, "kept caches", caches("c/*.kept"), 3)
		all[0].run.stop()
		for _, present := range kit.Must(filepath.Glob(filepath.Join(root, "c/*.state")))(r) {
			kit.Check(r, os.RemoveAll(present))
		}
		kit.Eq(r, "their export", kit.Must(r.tryExport(state.ExportOptions{Cache: r.config.Dir}))(r), file)
	})
}

// mute is a client that cannot open a transactional producer.
type mute struct{ stream.Client }

func (c mute) NewProducer(ctx ctxType, config stream.ProducerConfig) (stream.Producer, error) {
	if config.TransactionalID != "" {
		return nil, errBroken
	}
	return c.Client.NewProducer(ctx, config)
}

// An instance that cannot run a shard gives it to the standby, and does not take it back at once.
func TestShardLeavesFailingOwner(t *testing.T) {
	onEngine(t, func(r *rig) {
		b := r.join("b", 2, summing)
		r.client, r.config.Address = mute{r.eng}, "a"
		r.startShards(2, summing)
		r.spread()
		b.wantOwners("bb")
		r.sendMany(10, 10)
		b.catchUp()
		b.wantEach(10, 1)

		failures := r.log.Count("error=broken")
		kit.Advance(2 * time.Minute)
		kit.Eq(r, "it has tried again", r.log.Count("error=broken") > failures, true)
	})
}

// asKafka is an engine that says it is Kafka.
type asKafka struct{ stream.Client }

type kafkaAdmin struct {
	stream.Admin
	owntopic.Cluster
}

func (c asKafka) Admin() stream.Admin { return kafkaAdmin{Admin: c.Client.Admin()} }

func (kafkaAdmin) IsKafka(ctxType) (bool, error)      { return true, nil }
func (kafkaAdmin) TopicDefault(string) (string, bool) { return "", false }

func (kafkaAdmin) TopicSettings(ctxType, string) (_, _ map[string]string, _ error) {
	return nil, nil, nil
}

func (a kafkaAdmin) CreateOwnTopic(ctx ctxType, name string, config stream.TopicConfig) error {
	return a.CreateTopic(ctx, name, config)
}

// On Kafka, a shard ends the segment of its last work, so that it can be compacted. Then it writes nothing.
func TestIdleShardsWriteNothing(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		r.client = asKafka{r.eng}
		r.startShards(2, summing).catchUp()
		for range 2 {
			r.sendMany(10, 10)
			kit.Advance(time.Minute)
			busy := r.endOf(stateTopic)
			kit.Advance(13 * time.Hour)
			kit.Eq(r, "checkpoints and their markers", r.endOf(stateTopic)-busy, 4)
			idle := r.footprint()
			kit.Advance(day)
			kit.Eq(r, "a day later", r.footprint(), idle)
		}
	})
}
