package main

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Both backends print the same, and a second run bills only the new order.
func TestBothBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		remote, err := cluster.Connect(t.Context(), []string{b.Addr}, &cluster.Options{Dial: b.Dial})
		require(t, err)
		defer func() { require(t, remote.Close()) }()
		for _, c := range []stream.Client{streamtest.New(t), remote} {
			var out strings.Builder
			require(t, run(t.Context(), c, 1, &out))
			require(t, run(t.Context(), c, 2, &out))
			const want = "invoice for order 1\ninvoice for order 1\ninvoice for order 2\n"
			if out.String() != want {
				t.Fatalf("got %q, want %q", out.String(), want)
			}
		}
	})
}

func require(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
