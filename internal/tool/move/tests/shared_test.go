package move_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const outboxTopic = "_runnel_outbox"

var keyed = stream.TopicConfig{Cleanup: stream.CleanupCompact, SegmentBytes: 4 << 20}

// put writes records of the form key=value. One without a value is a tombstone.
func (p *pair) put(e *stream.Engine, topic string, records ...string) {
	p.Helper()
	if err := e.Admin().CreateTopic(p.ctx, topic, keyed); !errors.Is(err, stream.ErrTopicExists) {
		kit.Check(p, err)
	}
	producer := kit.Must(e.NewProducer(p.ctx, stream.ProducerConfig{}))(p)
	defer producer.Close(p.ctx)
	for _, text := range records {
		key, value, hasValue := strings.Cut(text, "=")
		r := stream.Record{Topic: topic, Key: []byte(key)}
		if hasValue {
			r.Value = []byte(value)
		}
		kit.Must(producer.ProduceSync(p.ctx, &r))(p)
	}
}

// held returns the last record of each key on the cluster, in the order of the log.
func (p *pair) held(topic string) (records []string) {
	for _, r := range readFrom(p.T, p.dst.Engine, stream.TopicPartition{Topic: topic}, 0, stream.ReadCommitted) {
		records = slices.DeleteFunc(records, func(text string) bool { return strings.HasPrefix(text, string(r.Key)+"=") })
		if r.Value != nil {
			records = append(records, fmt.Sprintf("%s=%s", r.Key, r.Value))
		}
	}
	return records
}

func (p *pair) settings(topic string) map[string]string {
	return maps.Clone(kit.Must(p.dst.Engine.Admin().Topics(p.ctx, topic))(p)[0].Config)
}

// The lists of a second service join those of the first, which keeps writing. No setting changes, whichever call fails.
func TestSecondServiceAddsToASharedTopic(t *testing.T) {
	for failing := 1; ; failing++ {
		calls := 0
		withPair(t, func(p *pair) {
			p.write("a")
			p.put(p.src, outboxTopic, "shop/1=first", "shop/2=retired", "shop/3=x", "shop/1=newest", "shop/2")
			p.put(p.dst.Engine, outboxTopic, "bank/7=old")
			kit.Check(p, p.dst.Admin().AlterTopic(p.ctx, outboxTopic, map[string]string{"segment.bytes": "9000000"}))
			before := p.settings(outboxTopic)
			kit.Eq(p, "notes", len(p.copy().Notes), 0)
			kit.Eq(p, "before the switch", p.held(outboxTopic), []string{"bank/7=old"})
			p.put(p.dst.Engine, outboxTopic, "bank/7=new")

			p.dst.hook = func(string) error {
				kit.Eq(p, "settings", p.settings(outboxTopic), before)
				if calls++; calls == failing {
					return errInjected
				}
				return nil
			}
			if _, err := p.move(move.Options{Switch: true}); err != nil {
				p.finish()
			}
			p.dst.deliver()
			kit.Eq(p, "records", p.held(outboxTopic), []string{"bank/7=new", "shop/3=x", "shop/1=newest"})
		})
		if calls < failing {
			return
		}
	}
}

// A repeated switch leaves what the program has done on the cluster. A switch after a rehearsal adds the records again.
func TestSharedTopicAfterASwitch(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("a")
		p.put(p.src, outboxTopic, "shop/1=a", "shop/2=b")
		p.finish()
		kit.Eq(p, "policy of a new topic", p.settings(outboxTopic)["cleanup.policy"], "compact")
		p.put(p.dst.Engine, outboxTopic, "shop/1", "shop/9=rehearsal")
		journal := p.settings(move.JournalTopic)
		journal["max.message.bytes"] = "2000000"
		kit.Check(p, p.dst.Admin().AlterTopic(p.ctx, move.JournalTopic, journal))
		p.finish()
		kit.Eq(p, "after a repeat", p.held(outboxTopic), []string{"shop/2=b", "shop/9=rehearsal"})
		kit.Eq(p, "settings of the journal", p.settings(move.JournalTopic), journal)

		p.put(p.src, outboxTopic, "shop/2=later")
		_, err := p.move(move.Options{Switch: true})
		kit.Eq(p, "new records are not lost in silence", errors.Is(err, move.ErrConflict), true)
		kit.Check(p, p.dst.Admin().DeleteTopic(p.ctx, "t"))
		kit.Eq(p, "notes", len(p.finish().Notes), 0)
		kit.Eq(p, "after starting over", p.held(outboxTopic), []string{"shop/9=rehearsal", "shop/1=a", "shop/2=later"})
	})
}

// A service that has moved its other topics by name can still add its lists.
func TestSharedTopicMovesLast(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("a")
		p.put(p.src, outboxTopic, "shop/1=a")
		kit.Must(p.move(move.Options{Switch: true, Topics: []string{"t"}}))(p)
		p.finish()
		kit.Eq(p, "records", p.held(outboxTopic), []string{"shop/1=a"})
	})
}

// refusal returns the text of the error of a move.
func (p *pair) refusal(o move.Options, want error) string {
	p.Helper()
	_, err := p.move(o)
	if !errors.Is(err, want) {
		p.Fatalf("got %v, want %v", err, want)
	}
	return err.Error()
}

// An outbox whose name another service has is refused each time, and moves under a new name. The other's keys stay.
func TestOutboxesOfOneName(t *testing.T) {
	withPair(t, func(p *pair) {
		p.put(p.src, outboxTopic, "box/1=mine", "box=my retired lists", "box2/3=kept")
		p.put(p.dst.Engine, outboxTopic, "box/7=theirs", "box=their retired lists")
		theirs := p.held(outboxTopic)
		kit.Contains(p, fmt.Sprint(p.copy().Notes), "an outbox named box too")
		for range 2 {
			kit.Contains(p, p.refusal(move.Options{Switch: true}, move.ErrConflict), "an outbox named box too", "RenameOutboxes")
		}
		rename := func(old, name string) move.Options {
			return move.Options{Switch: true, RenameOutboxes: map[string]string{old: name}}
		}
		kit.Contains(p, p.refusal(rename("box", "Shop"), stream.ErrInvalidConfig), "lower-case")
		kit.Contains(p, p.refusal(rename("bxo", "shop"), stream.ErrInvalidConfig), `no outbox named "bxo"`)
		kit.Contains(p, p.refusal(rename("box", "box2"), stream.ErrInvalidConfig), "two outboxes")
		kit.Eq(p, "after the refusals", p.held(outboxTopic), theirs)

		p.dst.hook = func(call string) error { return map[string]error{"append " + outboxTopic + " done": errInjected}[call] }
		p.refusal(rename("box", "shop"), errInjected)
		p.dst.hook = func(string) error { return nil }
		kit.Must(p.move(rename("box", "shop")))(p)
		kit.Eq(p, "records", p.held(outboxTopic), append(theirs, "shop/1=mine", "shop=my retired lists", "box2/3=kept"))
	})
}

// Only committed records show that a name is taken, also those behind an open transaction.
func TestSharedTopicWithTransactions(t *testing.T) {
	withPair(t, func(p *pair) {
		p.put(p.src, outboxTopic, "shop/1=mine", "box/1=mine")
		p.put(p.dst.Engine, outboxTopic)
		config := stream.ProducerConfig{TransactionalID: "other", TransactionTimeout: 3 * time.Minute}
		producer := kit.Must(p.dst.NewProducer(p.ctx, config))(p)
		defer producer.Close(p.ctx)
		tx := kit.Must(producer.Begin(p.ctx))(p)
		kit.Must(tx.ProduceSync(p.ctx, &stream.Record{Topic: outboxTopic, Key: []byte("shop/7"), Value: []byte("aborted")}))(p)
		p.put(p.dst.Engine, outboxTopic, "box/7=theirs")

		kit.Contains(p, p.refusal(move.Options{}, stream.ErrTimeout), "a transaction is open")
		notes := p.copy().Notes // the transaction expires meanwhile
		kit.Eq(p, "notes", len(notes), 1)
		kit.Contains(p, notes[0], "an outbox named box too")
	})
}

// The advice to move only some topics names the shared topics, and a switch without them states the consequences.
func TestSharedTopicsLeftOut(t *testing.T) {
	withPair(t, func(p *pair) {
		shared := []string{"_runnel_cron", outboxTopic, "_runnel_schedules.default"}
		for _, name := range shared {
			p.put(p.src, name, "shop=a")
		}
		p.put(p.src, "taken", "k=mine")
		p.put(p.dst.Engine, "taken", "k=theirs")
		kit.Contains(p, p.refusal(move.Options{}, move.ErrConflict), "MoveOptions.Topics, including "+strings.Join(shared, ", "))

		leftOut := func(topics ...string) (names []string) {
			for _, note := range kit.Must(p.move(move.Options{Switch: true, Topics: topics}))(p).Notes {
				if name, _, ok := strings.Cut(strings.TrimPrefix(note, "topic "), " is left out"); ok {
					names = append(names, name)
				}
			}
			return names
		}
		kit.Eq(p, "the first switch", leftOut("t"), shared)
		kit.Eq(p, "with one of them", leftOut(shared[0]), shared[1:])
		kit.Eq(p, "with the rest", leftOut(shared[1:]...), nil)
	})
}

// A switch of further topics does not take the first one for a rehearsal.
func TestSecondSwitchWithOtherTopics(t *testing.T) {
	withPair(t, func(p *pair) {
		streamtest.CreateTopic(p, p.src, "u", 1)
		p.put(p.src, outboxTopic, "shop/1=old")
		kit.Must(p.move(move.Options{Switch: true, Topics: []string{"t", outboxTopic}}))(p)
		p.put(p.dst.Engine, outboxTopic, "shop/1=live")
		kit.Must(p.move(move.Options{Switch: true, Topics: []string{"u", outboxTopic}}))(p)
		kit.Eq(p, "records", p.held(outboxTopic), []string{"shop/1=live"})
	})
}

// The jobs of two services' default schedulers end up in one table, once no name is in both.
func TestSchedulersOfTwoServices(t *testing.T) {
	withPair(t, func(p *pair) {
		set := func(e *stream.Engine, topic string, names ...string) {
			s := kit.Must(cron.Open(p.ctx, e, cron.SchedulerConfig{}))(p)
			for _, name := range names {
				kit.Check(p, s.Set(p.ctx, cron.Job{Name: name, Schedule: "@daily", Topic: topic}))
			}
			kit.Check(p, s.Close(p.ctx))
		}
		set(p.dst.Engine, "theirs", "report", "sweep")
		set(p.src, "t", "invoice", "sweep")
		text := p.refusal(move.Options{Switch: true}, move.ErrConflict)
		kit.Contains(p, text, "another job sweep")
		kit.Eq(p, "it names the other job", strings.Contains(text, "invoice"), false)
		set(p.src, "t", "tidy")
		s := kit.Must(cron.Open(p.ctx, p.src, cron.SchedulerConfig{}))(p)
		kit.Check(p, errors.Join(s.Remove(p.ctx, "sweep"), s.Close(p.ctx)))
		p.finish()
		var jobs []string
		for status, err := range cron.List(p.ctx, p.dst.Engine) {
			if status.Name != "marker" { // see isMarker
				kit.Check(p, err)
				jobs = append(jobs, status.Name+" "+status.Topic)
			}
		}
		kit.Eq(p, "jobs", jobs, []string{"invoice t", "report theirs", "sweep theirs", "tidy t"})
	})
}

// The jobs of cron.Run keep their first start, which is a sequence, except where another service has the name.
func TestCronJobsOfTwoServices(t *testing.T) {
	withPair(t, func(p *pair) {
		start := func(e *stream.Engine, topic string, names ...string) {
			var jobs []cron.Job
			for _, name := range names {
				jobs = append(jobs, cron.Job{Name: name, Schedule: "@daily", Topic: topic})
			}
			stop := streamtest.Go(p, func(ctx context.Context) error { return cron.Run(ctx, e, cron.Config{Jobs: jobs}) })
			time.Sleep(time.Second)
			stop()
		}
		streamtest.CreateTopic(p, p.dst.Engine, "theirs", 1)
		start(p.dst.Engine, "theirs", "sweep")
		start(p.src, "t", "invoice", "sweep")
		kit.Contains(p, p.refusal(move.Options{Switch: true}, move.ErrConflict), "another job sweep of cron.Run", "tombstone")
		p.put(p.src, "_runnel_cron", "sweep")
		p.finish()
		starts := stream.TopicPartition{Topic: "_runnel_cron"}
		kit.Eq(p, "sequences", []bool{p.dst.sequences["cron.invoice"][starts] > 0, p.dst.sequences["cron.sweep"][starts] > 0}, []bool{true, false})
		kit.Eq(p, "marks", p.held(starts.Topic), []string{"sweep=@daily (UTC) to theirs-0", "invoice=@daily (UTC) to t-0"})
	})
}

// A shared topic that the program could not use is neither changed, nor is its deletion advised.
func TestUnfitSharedTopic(t *testing.T) {
	withPair(t, func(p *pair) {
		p.put(p.src, outboxTopic, "shop/1=a")
		streamtest.CreateTopic(p, p.dst.Engine, outboxTopic, 1)
		_, err := p.move(move.Options{})
		kit.Eq(p, "refused", errors.Is(err, move.ErrConflict), true)
		kit.Eq(p, "advice to delete", strings.Contains(err.Error(), "delete it"), false)
		kit.Eq(p, "settings", len(p.settings(outboxTopic)), 0)
	})
}

// An earlier release has begun to copy the topic, and has turned its compaction off. The switch turns that on again.
func TestSharedTopicOfAnEarlierRun(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("a")
		p.put(p.src, outboxTopic, "shop/1=a", "shop/1=b")
		streamtest.CreateTopic(p, p.dst.Engine, outboxTopic, 1)
		p.put(p.dst.Engine, outboxTopic, "shop/1=a")
		idOf := func(e *stream.Engine) [16]byte { return kit.Must(e.Admin().Topics(p.ctx, outboxTopic))(p)[0].ID }
		claim := kit.Must(json.Marshal(map[string]any{
			"at": 0, "op": "claim", "topic": outboxTopic, "source_id": idOf(p.src), "target_id": idOf(p.dst.Engine),
		}))(p)
		kit.Check(p, p.dst.Admin().CreateTopic(p.ctx, move.JournalTopic, stream.TopicConfig{Partitions: 1}))
		streamtest.Produce(p, p.dst.Engine, move.JournalTopic, string(claim))

		p.finish()
		p.finish()
		kit.Eq(p, "policy", p.settings(outboxTopic)["cleanup.policy"], "compact")
		kit.Eq(p, "records", p.held(outboxTopic), []string{"shop/1=b"})
	})
}

// After a rehearsal, compaction can remove all that the source's records have in common with those on the cluster.
func TestSwitchLongAfterARehearsal(t *testing.T) {
	withPair(t, func(p *pair) {
		const schedules = "_runnel_schedules.default"
		withScheduler := func(e *stream.Engine, change func(*cron.Scheduler) error) {
			s := kit.Must(cron.Open(p.ctx, e, cron.SchedulerConfig{}))(p)
			kit.Check(p, errors.Join(change(s), s.Close(p.ctx)))
		}
		daily := func(name, topic string) cron.Job { return cron.Job{Name: name, Schedule: "@daily", Topic: topic} }
		withScheduler(p.dst.Engine, func(s *cron.Scheduler) error { return s.Set(p.ctx, daily("theirs", "other")) })
		withScheduler(p.src, func(s *cron.Scheduler) error { return s.Set(p.ctx, daily("removed", "t"), daily("changed", "t")) })
		p.write("a")
		p.put(p.src, outboxTopic, "shop/1=a")
		p.finish()
		kit.Check(p, p.dst.Admin().DeleteTopic(p.ctx, "t"))

		p.put(p.src, outboxTopic, "shop/2=b", "shop/1")
		withScheduler(p.src, func(s *cron.Scheduler) error {
			return errors.Join(s.Remove(p.ctx, "removed"), s.Set(p.ctx, daily("changed", "new")))
		})
		for range 3 {
			kit.Must(p.src.Compact(p.ctx, outboxTopic))(p)
			kit.Must(p.src.Compact(p.ctx, schedules))(p)
			time.Sleep(25 * time.Hour)
		}
		p.finish()
		kit.Eq(p, "the outbox", p.held(outboxTopic), []string{"shop/1=a", "shop/2=b"})
		var jobs []string
		for status, err := range cron.List(p.ctx, p.dst.Engine) {
			if status.Name != "marker" { // see isMarker
				kit.Check(p, err)
				jobs = append(jobs, status.Name+" "+status.Topic)
			}
		}
		kit.Eq(p, "jobs", jobs, []string{"changed new", "theirs other"})
	})
}
