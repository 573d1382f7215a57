//go:build !nostrict

package runnelstate

import "github.com/runnelmq/runnel/stream/state"

// strict returns c with Strict, which the manual tells every program to set.
func strict(c state.Config) state.Config {
	c.Strict = true
	return c
}
