//go:build nofullqueues

package main

import "github.com/runnelmq/runnel/bench/internal/versus"

// recentSystems is empty in a comparison with a commit that lacks FullQueues.
var recentSystems []versus.System
