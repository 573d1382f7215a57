//go:build nolink

package main

import "github.com/runnelmq/runnel/bench/internal/versus"

// linkSystems is empty in a comparison with a commit that lacks package slowlink.
var linkSystems []versus.System
