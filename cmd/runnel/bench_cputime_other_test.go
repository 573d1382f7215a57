//go:build !unix

package main

import "time"

var processStart = time.Now()

// cpuTime stands in for the processor time with the time that has passed.
func cpuTime() time.Duration { return time.Since(processStart) }
