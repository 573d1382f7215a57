//go:build nostrict

package runnelstate

import "github.com/runnelmq/runnel/stream/state"

// strict changes nothing in a comparison with a commit whose processors lack Strict.
func strict(c state.Config) state.Config { return c }
