//go:build nostate || nonexmark

package main

import "github.com/runnelmq/runnel/bench/internal/versus"

// stateSystems is empty in a comparison with a commit that lacks stream/state, or a part of it. A comparison runs no alternatives.
var stateSystems []versus.System
