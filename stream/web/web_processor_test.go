package web_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// newMeter returns a processor whose records are seconds since 1970. It is stuck on 0, and 1 sets a timer that has no handler.
func newMeter(t *testing.T, c stream.Client, address string) *state.Processor {
	p := kit.Must(state.New(c, state.Config{Name: "meter", Address: address, Logger: slog.New(slog.DiscardHandler)}))(t)
	minutes := state.Window[int]{Name: "minutes", Size: time.Minute}
	minutes.Handle(p, func(context.Context, *state.Tx, state.Windowed[int]) error { return nil })
	events := state.Input[int64]{Topic: "events", Time: func(second int64) time.Time { return time.Unix(second, 0) }}
	events.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int64]) error {
		switch r.Value {
		case 0:
			return errors.New("no <b>plan</b>")
		case 1:
			state.Timer[bool]{Name: "<b>forgotten</b>"}.Set(tx, "key", r.Time, true)
		}
		minutes.Add(tx, "key", r.Time, func(n *int) { *n++ })
		return nil
	})
	return p
}

// The card of a processor follows it from health over a held clock and a bad record to its end, and its links lead somewhere. What a user
// has written stays text.
func TestProcessor(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		kit.Eq(t, "shown without a processor", strings.Contains(get(t, h, "?"), "Processor "), false)
		streamtest.CreateTopic(t, eng, "events", 1)
		stop := streamtest.Go(t, newMeter(t, eng, "").Run)
		streamtest.Produce(t, eng, "events", "1", "3600", "2", "bad")
		time.Sleep(time.Second)
		shows(t, get(t, h, "?"), "Healthy", "running", "this instance", "1970-01-01 01:00:00.000", "<b>forgotten</b>",
			`1 in <a href="?processor=meter&records=late">`, `1 in <a href="?processor=meter&records=dead">`)
		shows(t, get(t, h, "?topic=meter.dead"), "bad")

		config := stream.ProducerConfig{TransactionalID: "slow", TransactionTimeout: 15 * time.Minute}
		producer := kit.Must(eng.NewProducer(t.Context(), config))(t)
		txn := kit.Must(producer.Begin(t.Context()))(t)
		kit.Must(txn.ProduceSync(t.Context(), &stream.Record{Topic: "events", Value: []byte("0")}))(t)
		time.Sleep(2 * time.Minute)
		shows(t, get(t, h, "?"), "Healthy", ">held<", `<a href="?topic=events&partition=0">events-0</a>, offline or behind`)

		kit.Check(t, txn.Commit(t.Context()))
		time.Sleep(time.Minute)
		const record = "?topic=events&partition=0&offset=4"
		shows(t, get(t, h, "?"), "Processor stuck")
		shows(t, get(t, h, "?list=groups"), ">stuck<")
		for _, screen := range []string{"?", "?group=meter"} {
			page := get(t, h, screen)
			shows(t, page, `<a href="`+record+`">events-0 offset 4</a>, for `, "no <b>plan</b>")
			kit.Eq(t, "has a user's markup", strings.Contains(page, "<b>plan") || strings.Contains(page, "<b>forgotten"), false)
		}
		get(t, h, record)

		stop()
		kit.Must(eng.Admin().ResetOffsets(t.Context(), "meter", stream.ToStart()))(t)
		kit.Is(t, newMeter(t, eng, "").Run(t.Context()), state.ErrPosition)
		shows(t, get(t, h, "?"), "Processor failing", "was moved back")
	})
}

// The page of a cluster has no screens of topics and groups to link to. A standby names the owner.
func TestProcessorOnACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t)
		streamtest.CreateTopic(t, k.Engine, "events", 1)
		streamtest.Produce(t, k.Engine, "events", "bad", "0")
		var pages []http.Handler
		for _, address := range []string{"<b>first</b>", "second"} {
			c := kit.Must(cluster.Connect(t.Context(), []string{k.Addr}, &cluster.Options{Dial: k.Dial}))(t)
			t.Cleanup(func() { kit.Check(t, c.Close()) })
			streamtest.Go(t, newMeter(t, c, address).Run)
			time.Sleep(10 * time.Second)
			pages = append(pages, localPage(c, nil))
		}
		owner, standby := get(t, pages[0], "?"), get(t, pages[1], "?")
		shows(t, owner, "Processor stuck", "<dd>events-0 offset 1, for ", ">meter.dead</a>")
		shows(t, standby, "All answer", "standing by", "<b>first</b>")
		kit.Eq(t, "has links", strings.Contains(owner, "?topic=") || strings.Contains(owner, "?group="), false)
		kit.Eq(t, "has a user's markup", strings.Contains(standby, "<b>first"), false)
	})
}

// The card says how far each input is behind. Neither a wait within MaxDelay nor a drained clock in the future is trouble.
func TestProcessorInputs(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		p := kit.Must(state.New(eng, state.Config{Name: "shop"}))(t)
		hours := state.Window[int]{Name: "hours", Size: time.Hour}
		hours.Handle(p, nil)
		for _, in := range []state.Input[int]{{Topic: "orders"}, {Topic: "payments", MaxDelay: time.Hour}, {Topic: "refunds"}} {
			streamtest.CreateTopic(t, eng, in.Topic, 1)
			in.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
				hours.Add(tx, "all", r.Time, func(n *int) { *n++ })
				return nil
			})
		}
		streamtest.Go(t, p.Run)
		streamtest.Produce(t, eng, "payments", "1")
		time.Sleep(20 * time.Minute)
		streamtest.Produce(t, eng, "orders", "1")
		time.Sleep(5 * time.Second)
		shows(t, get(t, h, "?"), ">running<", "not behind", "20 minutes, in partition 0", "none known")

		time.Sleep(45 * time.Minute)
		streamtest.Produce(t, eng, "orders", "1")
		time.Sleep(10 * time.Minute)
		shows(t, get(t, h, "?"), "Healthy", ">waiting for input<", "payments-0</a>, until a later event")
		kit.Eq(t, "tells of an outage", strings.Contains(get(t, h, "?group=shop"), "open transaction"), false)

		kit.Check(t, p.Drain(t.Context()))
		time.Sleep(time.Minute)
		drained := get(t, h, "?")
		shows(t, drained, "Healthy", ">drained<", "after the drain")
		kit.Eq(t, "an input is behind", strings.Contains(drained, ", in partition"), false)
	})
}
