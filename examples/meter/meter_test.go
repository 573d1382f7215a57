package main

import (
	"log/slog"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// An hour gets its invoice line when it is over, although no later event comes.
func TestHourCloses(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		startMeter(t, eng) // ann pays 2 cents each
		streamtest.Produce(t, eng, "events",
			`{"ID": "1", "Customer": "ann", "Amount": 30, "At": "2000-01-01T00:00:00Z"}`,
			`{"ID": "2", "Customer": "ann", "Amount": 12, "At": "2000-01-01T00:00:00Z"}`)

		time.Sleep(time.Hour + Hourly.Grace)
		streamtest.WaitCaughtUp(t, eng, "meter")
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "invoices"),
			`{"Customer":"ann","Hour":"2000-01-01T00:00:00Z","Amount":42,"Cents":84}`)
	})
}

func testConfig(t testing.TB) state.Config {
	return state.Config{Name: "meter", Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
}

// startMeter runs the service until the test ends, with a plan for ann.
func startMeter(t testing.TB, c stream.Client) *service {
	t.Helper()
	s, err := openService(t.Context(), c, testConfig(t), 1, func(string) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	streamtest.ProduceRecords(t, c, Plans.Topic, stream.Record{Key: []byte("ann"), Value: []byte(`{"HourlyQuota": 100, "CentsEach": 2}`)})
	streamtest.Go(t, s.run)
	return s
}
