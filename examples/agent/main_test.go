package main

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestDemo(t *testing.T) {
	const want = `acme asks about tabs
acme reads "Weigh the pros of tabs against the cons of tabs." and approves
acme: 4 credits charged, 0 refunded, 1 published
globex asks about a rewrite
globex reads "Weigh the pros of a rewrite against the cons of a rewrite." and cancels
globex: 4 credits charged, 4 refunded, 0 published
`
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var out strings.Builder
		check(t, demo(t.Context(), eng, &out))
		if out.String() != want {
			t.Errorf("the demo printed\n%swant\n%s", &out, want)
		}
	})
}
