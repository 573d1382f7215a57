//go:build !nostrict

package runnelstate

import "github.com/runnelmq/runnel/stream/state"

// strict returns c with Strict, so that a comparison with an earlier commit runs both under the same rules of time.
func strict(c state.Config) state.Config {
	c.Strict = true
	return c
}
