package client

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestPartitionWarning(t *testing.T) {
	for name, c := range map[string]struct {
		record Rerouted
		want   int
	}{
		"overruled":           {Rerouted{Requested: 2}, 1},
		"with the clock time": {Rerouted{Requested: 2, Timestamp: time.Unix(1, 1)}, 1},
		"left out":            {Rerouted{Chosen: 1}, 0},
		"any":                 {Rerouted{Requested: -1}, 0},
		"honoured":            {Rerouted{Requested: 2, Chosen: 2}, 0},
		"forwarded":           {Rerouted{Requested: 2, Offset: 1, Timestamp: time.Unix(1, 1)}, 0},
		"forwarded first":     {Rerouted{Requested: 2, Timestamp: time.UnixMilli(0)}, 0},
	} {
		var log strings.Builder
		var warning PartitionWarning
		for range 2 {
			if IgnoresPartition(c.record.Requested, c.record.Chosen) {
				warning.Consider(slog.New(slog.NewTextHandler(&log, nil)), c.record)
			}
		}
		kit.Eq(t, name, strings.Count(log.String(), "ManualPartitioner"), c.want)
	}
}
