package torture

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// tick is how often the clock advances, and how often a run looks at its service.
const tick = 25 * time.Millisecond

// clock measures the time in which a service could have worked. All waits for a service count in it, so that a busy machine does not look
// like a stuck service.
//
// It counts its own ticks, so it stands still while this process gets no processor. That is not enough, since the kernel prefers a
// process that mostly sleeps. So on Linux a tick also counts less while there are more threads ready to run than processors.
type clock struct{ elapsed atomic.Int64 }

func (c *clock) now() time.Duration { return time.Duration(c.elapsed.Load()) }

// withLimit returns a context that also ends after a time by the clock.
func (c *clock) withLimit(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for end := c.now() + limit; c.now() < end && chans.Sleep(ctx, tick); {
		}
	}()
	return ctx, cancel
}

// maxSlowdown bounds the effect of other programs, since a test on a crowded machine has to end too.
const maxSlowdown = 4

// run advances the clock until ctx ends.
func (c *clock) run(ctx context.Context, isVirtual bool) {
	processors := 0
	if !isVirtual {
		processors = hostProcessors()
	}
	for chans.Sleep(ctx, tick) {
		slowdown := 1.0
		if processors > 0 {
			others := readyThreads() - 1 // the caller is one of them
			slowdown = min(max(float64(others)/float64(processors), 1), maxSlowdown)
		}
		c.elapsed.Add(int64(float64(tick) / slowdown))
	}
}

var processorLine = regexp.MustCompile(`(?m)^cpu\d`)

// hostProcessors returns 0 if the system does not tell. In a container it counts those of the host, as readyThreads does.
func hostProcessors() int {
	stat, _ := os.ReadFile("/proc/stat")
	return len(processorLine.FindAll(stat, -1))
}

// readyThreads returns the number of threads that run or wait for a processor, or 0 if the system does not tell.
func readyThreads() (ready int) {
	text, _ := os.ReadFile("/proc/loadavg")
	var average float64
	_, _ = fmt.Fscanf(bytes.NewReader(text), "%f %f %f %d/", &average, &average, &average, &ready)
	return ready
}
