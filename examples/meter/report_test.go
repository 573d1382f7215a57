package main

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const wantReport = "ann 30\nbob 12\n"

func countTwoEvents(t *testing.T, c stream.Client) {
	startMeter(t, c)
	streamtest.Produce(t, c, Events.Topic,
		`{"ID": "1", "Customer": "ann", "Amount": 30, "At": "2000-01-01T00:00:00Z"}`,
		`{"ID": "2", "Customer": "bob", "Amount": 12, "At": "2000-01-01T00:00:00Z"}`)
	streamtest.WaitCaughtUp(t, c, "meter")
}

// The report reads a directory that the meter has open.
func TestReportBesideTheDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		writer, err := connect(t.Context(), options{shards: 1, dir: dir})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { writer.Close() })
		countTwoEvents(t, writer)

		var out strings.Builder
		if err := run(t.Context(), options{shards: 1, dir: dir, isReport: true}, &out); err != nil || out.String() != wantReport {
			t.Errorf("got %q and %v, want %q", out.String(), err, wantReport)
		}
	})
}

// The same code reads from a server.
func TestReportOnAServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := streamtest.Kafka(t)
		countTwoEvents(t, server.Engine)
		client, err := cluster.Connect(t.Context(), []string{server.Addr}, &cluster.Options{Dial: server.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()

		var out strings.Builder
		if err := report(t.Context(), client, &out); err != nil || out.String() != wantReport {
			t.Errorf("got %q and %v, want %q", out.String(), err, wantReport)
		}
	})
}
