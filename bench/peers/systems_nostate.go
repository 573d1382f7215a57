//go:build nostate

package main

import "github.com/runnelmq/runnel/bench/internal/versus"

// stateSystems is empty in a comparison with a commit that lacks stream/state.
var stateSystems []versus.System
