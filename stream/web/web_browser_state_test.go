package web

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var counts = state.Input[string]{Topic: "counts", Codec: stream.StringCodec()}

// runCounter starts a processor that keeps each key's last value in a table, and rejects an empty one.
func (s *scene) runCounter(name, table, refusal string) (stop func()) {
	s.counter = kit.Must(state.New(s.engine, state.Config{Name: name, Logger: slog.New(slog.DiscardHandler)}))(s.t)
	counts.Handle(s.counter, func(_ context.Context, tx *state.Tx, r state.Record[string]) error {
		if r.Value == "" {
			return stream.Reject(errors.New("refused: " + refusal))
		}
		state.Table[string]{Name: table, Codec: counts.Codec}.Put(tx, r.Key, r.Value)
		return nil
	})
	return streamtest.Go(s.t, s.counter.Run)
}

func (s *scene) count(key, value string) {
	ctx := s.t.Context()
	kit.Check(s.t, s.counter.Wait(ctx, kit.Must(counts.Send(ctx, s.counter, key, value))(s.t)))
}

func findsAKeyOfAProcessor(s *scene) {
	stop := s.runCounter("meter", "totals", "no amount")
	for i := range 60 {
		s.count(fmt.Sprintf("customer-%02d", i), "1")
	}
	s.count("ann", "1234")
	s.count("ann", "")
	s.serve(nil)
	s.fill("find", "ann")
	s.navigate(func() { s.press(enterKey) })
	s.see(".entry", "totals ann 1234")
	s.follow("a", "With late records")
	s.see("#dead .letter", "no amount")
	kit.Eq(s.t, "lines of progress", s.eval(`all("#dead .progress").filter((e) => e.checkVisibility()).length`), "1")

	s.follow(".crumbs a", "meter")
	s.fill("key", "customer-07")
	s.mark()
	stop()
	s.produce(stream.Record{Topic: counts.Topic, Value: []byte("1")})
	s.see("h1", "stopped")
	s.see("#charts", "Lag 1 offsets")
	s.await(`all("#charts .line").filter((e) => e.getAttribute("d")).length === 2`)
	s.see("#collections", "61 entries")
	kit.Eq(s.t, "it is the same page", s.isMarked(), true)

	s.follow("form button", "Search")
	s.see(".entry", "customer-07")
	s.follow(".entry a", "totals")
	s.follow("a", "Next")
	s.see(".entry", "customer-59")
	s.follow("a", "First")
	s.see(".entry", "ann")
}

// The screen is there while its entries take long, which they do because Hide waits.
func showsASlowState(s *scene) {
	s.runCounter("meter", "totals", "")
	s.count("ann", "1234")
	held, release := context.WithCancel(s.t.Context())
	defer release()
	s.serve(&Options{ShowState: true, Hide: func(*stream.Record) { <-held.Done() }})
	s.follow("h2 a", "meter")
	s.click("#collections a", "totals")
	s.see("#entries [role=status]", "Reading the state")
	release()
	s.see(".entry", "1234")
	s.await(`!find(".progress")`)
}
