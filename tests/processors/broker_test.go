//go:build linux

package processors

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var texts = state.Table[string]{Name: "texts"}

// What depends on a broker's own settings and compaction works on a real one.
func TestOnABroker(t *testing.T) {
	kafka := startKafka(t, 1)
	for name, test := range map[string]func(*testing.T, *realkafka.Cluster){
		"compaction": testCompaction, "Erase": testErase, "no inputs": testNoInputs, "missing topics": testMissingTopics,
	} {
		t.Run(name, func(t *testing.T) { test(t, kafka) })
	}
}

func newProcessor(t *testing.T, c stream.Client, config state.Config) *state.Processor {
	config.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	return kit.Must(state.New(c, config))(t)
}

func put(t *testing.T, p *state.Processor, key, text string) error {
	return p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		texts.Put(tx, key, text)
		return nil
	})
}

func allTexts(t *testing.T, p *state.Processor) (all map[string]string) {
	kit.Check(t, p.View(t.Context(), func(v *state.View) error {
		all = maps.Collect(texts.Scan(v, state.Range{}))
		return nil
	}))
	return all
}

// With the settings that the processor gives it, the broker compacts the state topic, and a new instance loads what is left.
func testCompaction(t *testing.T, kafka *realkafka.Cluster) {
	const writes, valueBytes = 100, 500_000
	c := connect(t, kafka)
	p := newProcessor(t, c, state.Config{Name: "compacted"})
	stop := streamtest.Go(t, p.Run)
	want := map[string]string{"oldest": "stays"}
	kit.Check(t, put(t, p, "oldest", want["oldest"]))
	for i := range writes {
		var text strings.Builder
		for text.Len() < valueBytes {
			text.WriteString(rand.Text())
		}
		key := strconv.Itoa(i % 3)
		want[key] = text.String()
		kit.Check(t, put(t, p, key, want[key]))
	}
	stop()

	kit.Await(t, hangTime, "the compaction of the state topic", func() bool {
		left := 0
		for _, r := range streamtest.ReadAll(t, c, "_runnel_state.compacted") {
			left += len(r.Value)
		}
		return left < writes*valueBytes/2
	})
	p = newProcessor(t, c, state.Config{Name: "compacted", Dir: t.TempDir()})
	defer streamtest.Go(t, p.Run)()
	kit.Eq(t, "the state is the same", maps.Equal(allTexts(t, p), want), true)
}

// Erase returns ErrNotErased while the broker has the value, and nil once it has compacted the topic.
func testErase(t *testing.T, kafka *realkafka.Cluster) {
	const topic = "_runnel_state.erased"
	c := connect(t, kafka)
	hasSecret := func() bool {
		isSecret := func(r stream.Record) bool { return bytes.Contains(r.Value, []byte("secret")) }
		return slices.ContainsFunc(streamtest.ReadAll(t, c, topic), isSecret)
	}
	p := newProcessor(t, c, state.Config{Name: "erased", Dir: t.TempDir()})
	defer streamtest.Go(t, p.Run)()
	kit.Check(t, put(t, p, "ann", "secret"))
	kit.Check(t, put(t, p, "bob", "stays"))

	kit.Is(t, p.Erase(t.Context(), "ann"), stream.ErrNotErased)
	kit.Eq(t, "texts", allTexts(t, p), map[string]string{"bob": "stays"})
	kit.Eq(t, "the topic has the value", hasSecret(), true)

	kit.Must(c.Admin().EnsureTopic(t.Context(), topic, stream.TopicConfig{MaxCompactionLag: time.Second}))(t)
	began := time.Now()
	kit.Await(t, hangTime, "the erasure", func() bool {
		err := p.Erase(t.Context(), "ann")
		if err != nil {
			kit.Is(t, err, stream.ErrNotErased)
		}
		return err == nil
	})
	t.Logf("erased after %v", time.Since(began).Round(100*time.Millisecond))
	kit.Eq(t, "the topic has the value", hasSecret(), false)
	kit.Eq(t, "texts", allTexts(t, p), map[string]string{"bob": "stays"})
}

// Instances without inputs elect an owner too. Its successor has its state, and fires its timers by the wall clock.
func testNoInputs(t *testing.T, kafka *realkafka.Cluster) {
	reminders := state.Timer[string]{Name: "reminders"}
	start := func(address string) (p *state.Processor, stop func()) {
		p = newProcessor(t, connect(t, kafka), state.Config{Name: "commands", Address: address})
		reminders.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[string]) error {
			earlier, _ := texts.Get(tx, due.Key)
			texts.Put(tx, due.Key, earlier+due.Value)
			return nil
		})
		return p, streamtest.Go(t, p.Run)
	}
	owner, stopOwner := start("first")
	kit.Check(t, put(t, owner, "ann", "written"))
	standby, stopStandby := start("second")
	defer stopStandby()
	refusal, ok := errors.AsType[*state.NotOwnerError](put(t, standby, "ann", "refused"))
	kit.Eq(t, "the standby names the owner", ok && refusal.Address == "first", true)

	kit.Check(t, owner.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		reminders.Set(tx, "ann", tx.Now().Add(2*time.Second), ", reminded")
		return nil
	}))
	stopOwner()
	kit.Await(t, hangTime, "the takeover", func() bool { return put(t, standby, "bob", "written") == nil })
	kit.Await(t, hangTime, "the timer", func() bool { return allTexts(t, standby)["ann"] != "written" })
	kit.Eq(t, "texts", allTexts(t, standby), map[string]string{"ann": "written, reminded", "bob": "written"})
}

// An Output creates its topic. Tx.Produce does not: it fails an Update, and holds up a handler until the topic exists.
func testMissingTopics(t *testing.T, kafka *realkafka.Cluster) {
	input := state.Input[string]{Topic: "missing.input"}
	output := state.Output[string]{Topic: "missing.output"}
	c := connect(t, kafka)
	p := newProcessor(t, c, state.Config{Name: "missing"})
	forward := func(tx *state.Tx, topic string) {
		texts.Put(tx, topic, "sent")
		output.Produce(tx, "", topic)
		tx.Produce(stream.Record{Topic: topic, Value: []byte("once")})
	}
	input.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[string]) error {
		forward(tx, r.Value)
		return nil
	})
	defer streamtest.Go(t, p.Run)()

	began := time.Now()
	kit.Is(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		forward(tx, "missing.never")
		return nil
	}), stream.ErrUnknownTopic)
	t.Logf("Update has failed after %v", time.Since(began).Round(100*time.Millisecond))

	receipt := kit.Must(input.Send(t.Context(), p, "", "missing.later"))(t)
	kit.Await(t, hangTime, "the metrics name the failure", func() bool {
		return errors.Is(c.Metrics().Processors["missing"].StuckErr, stream.ErrUnknownTopic)
	})
	kit.Eq(t, "texts", len(allTexts(t, p)), 0)
	streamtest.CreateTopic(t, c, "missing.later", 1)
	kit.Check(t, p.Wait(t.Context(), receipt))
	kit.Eq(t, "texts", allTexts(t, p), map[string]string{"missing.later": "sent"})
	streamtest.RequireValues(t, streamtest.ReadAll(t, c, "missing.later"), "once")
	streamtest.RequireValues(t, streamtest.ReadAll(t, c, output.Topic), `"missing.later"`)
}
