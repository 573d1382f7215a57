package main

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Both backends print the same, and a second run bills only the new order.
func TestBothBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		remote := testkit.Must(cluster.Connect(t.Context(), []string{b.Addr}, &cluster.Options{Dial: b.Dial}))(t)
		defer func() { testkit.Check(t, remote.Close()) }()
		for _, c := range []stream.Client{streamtest.New(t), remote} {
			var out strings.Builder
			testkit.Check(t, run(t.Context(), c, 1, &out))
			testkit.Check(t, run(t.Context(), c, 2, &out))
			testkit.Eq(t, "output", out.String(), "invoice for order 1\ninvoice for order 1\ninvoice for order 2\n")
		}
	})
}
