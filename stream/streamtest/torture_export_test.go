package streamtest

import (
	"testing"

	"github.com/runnelmq/runnel/stream"
)

// TortureReport is Torture for tests that expect a failure. It returns the report, or "". replay is a seed, or 0.
func TortureReport[S any](
	t *testing.T, runs int, replay uint64,
	workload func(*Trial[S], stream.Client) error, check func(*Trial[S], stream.Client, *S), opts ...Option,
) string {
	c := newCampaign(workload, check, opts)
	c.replay = replay
	return c.run(t, runs)
}
