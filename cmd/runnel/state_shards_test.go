package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// shardedMeter is a program with the tables and the directory of the guide to growing. In each round, each customer has one event.
type shardedMeter struct {
	*deployment
	shards      int
	partitioner stream.Partitioner
	rounds      int
}

const meterCustomers = 12

// withShardedMeter calls fn with a stopped meter that has handled one round.
func withShardedMeter(t *testing.T, shards int, fn func(*testing.T, *shardedMeter)) {
	ownTemporaryDirectory(t)
	t.Chdir(t.TempDir())
	atTestTime(t, func(t *testing.T) {
		f := &fixture{t: t, tmp: kit.Must(os.Getwd())(t), dir: "meter/log", broker: "127.0.0.1:9001"}
		m := &shardedMeter{deployment: &deployment{fixture: f, cache: "cache"}, shards: shards}
		m.withEngine(func() { streamtest.CreateTopic(t, m.engine, "events", shards) })
		m.goesOn()
		fn(t, m)
	})
}

// sendRound uses a transaction, whose markers make the offsets differ after a move.
func (m *shardedMeter) sendRound(c stream.Client) {
	t, ctx := m.t, m.t.Context()
	m.rounds++
	producer := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{Partitioner: m.partitioner, TransactionalID: "rounds"}))(t)
	txn := kit.Must(producer.Begin(ctx))(t)
	for i := range meterCustomers {
		kit.Must(txn.ProduceSync(ctx, &stream.Record{Topic: "events", Key: fmt.Append(nil, "c", i), Value: []byte("1")}))(t)
	}
	kit.Check(t, txn.Commit(ctx))
	kit.Check(t, producer.Close(ctx))
}

func setUpShard(p *state.Processor) {
	hourly := state.Window[int]{Name: "hourly", Size: time.Hour}
	hourly.Handle(p, nil)
	events := state.Input[int]{Topic: "events", Misplaced: state.RejectMisplaced}
	events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
		total, _ := meterTotals.Get(tx, r.Key)
		meterTotals.Put(tx, r.Key, total+r.Value)
		hourly.Add(tx, r.Key, r.Time, func(sum *int) { *sum += r.Value })
		state.Table[bool]{Name: "seen"}.Put(tx, "id", true)
		return nil
	})
}

// runOn runs the program until it has caught up, and checks that each event has counted once.
func (m *shardedMeter) runOn(c stream.Client) error {
	config := state.Config{Name: "meter", Dir: m.cache, Partitioner: m.partitioner, Logger: new(kit.Log).Logger()}
	s := kit.Must(state.NewShards(c, config, m.shards, setUpShard))(m.t)
	ctx, stop := context.WithTimeout(m.t.Context(), time.Minute)
	ended := make(chan error)
	go func() { ended <- s.Run(ctx) }()
	time.Sleep(5 * time.Second) // see deployment.start
	err := s.CatchUp(ctx)
	for i := 0; i < meterCustomers && err == nil; i++ {
		key := fmt.Sprint("c", i)
		err = s.For(key).View(ctx, func(v *state.View) error {
			if total, _ := meterTotals.Get(v, key); total != m.rounds {
				return fmt.Errorf("%s has %d after %d rounds", key, total, m.rounds)
			}
			return nil
		})
	}
	stop()
	if ranErr := <-ended; !errors.Is(ranErr, context.Canceled) {
		return errors.Join(ranErr, err)
	}
	return err
}

// goesOn checks that the program handles another round.
func (m *shardedMeter) goesOn() {
	m.withEngine(func() {
		m.sendRound(m.engine)
		kit.Check(m.t, m.runOn(m.engine))
	})
}

func (m *shardedMeter) refusal() (message string) {
	m.withEngine(func() { message = fmt.Sprint(m.runOn(m.engine)) })
	return message
}

// follow runs the commands after some words of a message.
func (m *shardedMeter) follow(message, words string) {
	outputOf(m.commandsAfter(message, words)...)(m.deployment)
}

const meterChoices = " --by-key totals --by-first-part hourly --copy seen"

// The commands of the guide to growing work as written, from no shards to 4, and from there to 8.
func TestShardsGuide(t *testing.T) {
	_, section, _ := strings.Cut(string(kit.Must(os.ReadFile("../../docs/guides/shards.md"))(t)), "## Split a processor")
	script := shellBlock.FindStringSubmatch(section)[1]
	withShardedMeter(t, 1, func(t *testing.T, m *shardedMeter) {
		kit.Contains(t, m.record("produce $DIR events", "bad\n"), "1 record")
		m.goesOn()
		for _, m.shards = range []int{4, 8}[:kit.Rounds(1, 2)] {
			for line := range strings.Lines(strings.ReplaceAll(script, " 4", fmt.Sprint(" ", m.shards))) {
				m.expect(strings.TrimPrefix(line, "runnel "), 0)
			}
			kit.Check(t, os.Remove("meter.jsonl"))
			m.goesOn()
			m.expect("state list $DIR --brief --json", 0, fmt.Sprint(`"shards":`, m.shards), `"dead_letters":1}`)
		}
	})
}

// The errors lead from a program with more shards to a state that it accepts.
func TestShardsAdviceToSplit(t *testing.T) {
	kit.Slow(t)
	withShardedMeter(t, 1, func(t *testing.T, m *shardedMeter) {
		m.withEngine(func() { m.sendRound(m.engine) })
		m.shards = 2
		lines := m.commandsAfter(m.refusal(), "to split the state")
		m.command(lines[0], 0)
		kit.Contains(t, m.command(lines[1], exitError), "--by-key", "hourly", "seen", "totals")
		split := lines[1] + meterChoices
		alter := regexp.MustCompile(`topics alter [^']*`).FindString(m.command(split, exitError))
		m.command(alter, 0)
		kit.Contains(t, m.command(split, exitError), "--allow-misplaced")
		kit.Contains(t, m.command(split+" --partitioner md5", exitError), "crc32")
		m.command(split+" --allow-misplaced", 0)
		kit.Contains(t, m.refusal(), "has 1 after 2 rounds")
		m.retryDeadLetters("--partition -1")
	})
}

// retryDeadLetters produces all dead letters again, after which no event is missing.
func (m *shardedMeter) retryDeadLetters(flags string) {
	letters, _, _ := m.run("consume $DIR --topic meter.dead --isolation-level read_committed --json", "")
	kit.Contains(m.t, m.record("produce $DIR --topic events --json "+flags, letters), `"produced"`)
	m.goesOn()
}

// The advice moves the keys for another partitioner, and the command can produce for that one.
func TestShardsAdviceOnPartitioner(t *testing.T) {
	kit.Slow(t)
	withShardedMeter(t, 2, func(t *testing.T, m *shardedMeter) {
		m.partitioner = stream.CRC32Partitioner()
		lines := m.commandsAfter(m.refusal(), "to move the keys")
		m.command(lines[0], 0)
		kit.Contains(t, m.command(lines[1]+meterChoices, exitError), `delete "shard" from those lines`)
		edit := strings.NewReplacer(`"key":"id","shard":0`, `"key":"id"`, `{"table":"seen","key":"id","shard":1,"value":true}`+"\n", "")
		exported := string(kit.Must(os.ReadFile("meter.jsonl"))(t))
		kit.Check(t, os.WriteFile("meter.jsonl", []byte(edit.Replace(exported)), 0o600))
		m.command(lines[1]+meterChoices, 0)
		m.goesOn()

		m.partitioner = nil
		m.withEngine(func() { m.sendRound(m.engine) })
		m.partitioner = stream.CRC32Partitioner()
		kit.Contains(t, m.refusal(), "has 2 after 3 rounds")
		m.retryDeadLetters("--partition -1 --partitioner crc32")
	})
}

// After each mishap and its way out, all shards go on exactly, also without their caches.
func TestShardsRecover(t *testing.T) {
	kit.Slow(t)
	for name, mishap := range map[string]func(*testing.T, *shardedMeter){
		"topics delete": func(_ *testing.T, m *shardedMeter) {
			m.follow(m.expect("topics delete $DIR _runnel_state.meter", 0, "one cache of each shard"), "the state back")
		},
		"topics alter": func(_ *testing.T, m *shardedMeter) {
			m.follow(m.expect("topics alter $DIR _runnel_state.meter --partitions 3", 0, "each of its 2 shards"), "to undo this")
		},
		"damage": func(t *testing.T, m *shardedMeter) {
			(&bank{fixture: m.fixture, tp: stream.TopicPartition{Topic: "_runnel_state.meter", Partition: 1}}).flip("totals", 0)
			m.expect("verify $DIR", exitDamage, "meter-1: processor meter may have lost state")
			kit.Contains(t, m.record("repair $DIR --apply", ""), "in shard 1")
			kit.Check(t, os.RemoveAll("cache/meter.state"))
			m.follow(m.expect("verify $DIR", exitDamage, "in shard 1"), "delete none")
			m.expect("verify $DIR", 0)
		},
		"restore": func(_ *testing.T, m *shardedMeter) {
			m.withEngine(func() { m.sendRound(m.engine) })
			m.expect("backup $DIR saved", 0)
			m.goesOn()
			m.rounds-- // only the caches have that round
			m.dir = "restored"
			m.expect("restore saved $DIR", 0)
			m.goesOn()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withShardedMeter(t, 2, func(t *testing.T, m *shardedMeter) {
				mishap(t, m)
				m.cache = ""
				m.goesOn()
			})
		})
	}
}

// On the cluster, each shard goes on at its first unread record, although the offsets have changed.
func TestShardsMove(t *testing.T) {
	kit.Slow(t)
	withShardedMeter(t, 3, func(t *testing.T, m *shardedMeter) {
		m.goesOn()
		var network kfake.VirtualNetwork
		k := kit.Must(kfake.NewCluster(kfake.Ports(9001), kfake.ListenFn(network.Listen)))(t)
		t.Cleanup(k.Close)
		m.withEngine(func() {
			m.sendRound(m.engine)
			m.servers.Dial = network.DialContext
			kit.Must(move.Run(t.Context(), ops.InProgram(m.engine, nil).MoveSource(), m.connect("runnel-move", false), move.Options{Switch: true}))(t)
		})
		c := m.connect("program", false)
		m.sendRound(c)
		kit.Check(t, m.runOn(c))
		m.expect("state list --servers $BROKER --csv", 0, "meter,table,totals,12", "meter,window,hourly,12")
	})
}

// The commands cover all shards, and name them. What scan prints can be imported as rows.
func TestShardsLooks(t *testing.T) {
	kit.Slow(t)
	withShardedMeter(t, 2, func(t *testing.T, m *shardedMeter) {
		kit.Contains(t, m.record("produce $DIR events --partition 1", "bad\n"), "1 record")
		m.goesOn()
		m.expect("state list $DIR --brief --json", 0, `"shards":2`, `"dead_letters":1`)
		m.expect("state list $DIR --json", 0, `"shards":2`, `"dead_letters":1`, `"totals","entries":12`, `"partition":1`)
		kit.Eq(t, "a key of both", m.expect("state get $DIR meter --key id --csv", 0),
			"shard,kind,name,key,start,due,value\n0,table,seen,id,,,true\n1,table,seen,id,,,true\n")
		m.expect("state history $DIR meter --key id", 0, "SHARD  OFFSET", "\n0  ", "\n1  ")
		m.expect("state history $DIR meter --key id --json", 0, `"shard":1`)
		m.withEngine(func() { // beside a program, only the logs can be read
			m.expect("state list $DIR --json", 0, `"shards":2`, `"totals","entries":12`)
		})
		m.expect("topics erase $DIR _runnel_state.meter --key id", exitError, "processor")

		for _, format := range []string{"csv", "json"} {
			rows := m.expect("state scan $DIR meter --table totals --"+format, 0)
			kit.Contains(t, m.record("state import $DIR whole-"+format+" --table totals", rows), "imported: 12 entries")
			kit.Contains(t, m.record("state import $DIR "+format+" --table totals --shards 2 --by-key totals", rows), "imported: 12 entries")
			kit.Eq(t, "imported rows", m.expect("state scan $DIR "+format+" --"+format, 0), rows)
		}
	})
}
