package streamtest

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const (
	// stallLimit is the real time for which a bubble may stand still.
	stallLimit = 30 * time.Second
	// stallSamples is how often its goroutines must look the same in that time.
	stallSamples = 6
)

var (
	bubbleName = regexp.MustCompile(`synctest bubble \d+\b`)
	// The states in the head of a goroutine's stack that keep virtual time from passing.
	stateBusy  = regexp.MustCompile(`^goroutine \d+ \[(running|runnable)`)
	stateIO    = regexp.MustCompile(`^goroutine \d+ \[(IO wait|syscall)`)
	stateMutex = regexp.MustCompile(`^goroutine \d+ \[sync\.(RW)?Mutex\.`)
	// stateMeter is a goroutine that sarama starts, and that waits for a ticker from outside the bubble.
	stateMeter = regexp.MustCompile(`go-metrics\.\(\*meterArbiter\)\.tick`)
)

// inBubble is synctest.Test, except that it gives up if the bubble stands still for limit. It then returns the reason,
// and leaves the bubble's goroutines behind.
func inBubble(t *testing.T, limit time.Duration, fn func(t *testing.T)) (stall string) {
	t.Helper()
	named, ended := make(chan string, 1), make(chan struct{})
	var panicked any
	returned := false
	go func() {
		t.Helper()
		defer close(ended)
		defer func() { panicked = recover() }()
		synctest.Test(t, func(t *testing.T) {
			t.Helper()
			bubble := currentBubble()
			watchedBubbles.Store(bubble, true)
			t.Cleanup(func() { watchedBubbles.Delete(bubble) })
			named <- bubble
			fn(t)
		})
		returned = true
	}()
	switch stall = watchBubble(named, ended, limit); {
	case stall != "":
	case panicked != nil:
		panic(panicked)
	case !returned: // synctest.Test has called FailNow, which ends only the goroutine that calls it
		t.FailNow()
	}
	return stall
}

// watchBubble returns "" when ended is closed, or why the bubble has not moved for limit.
func watchBubble(named <-chan string, ended <-chan struct{}, limit time.Duration) string {
	var bubble string
	watch := stallWatch{limit: limit}
	samples := time.NewTicker(limit / stallSamples)
	defer samples.Stop()
	for {
		select {
		case <-ended:
			return ""
		case bubble = <-named:
		case <-samples.C:
			if stall := watch.sample(stacksByBubble()[bubble]); stall != "" {
				return stall
			}
		}
	}
}

// stallWatch compares the goroutines of a bubble from one sample to the next.
type stallWatch struct {
	limit     time.Duration // the real time that stallSamples take
	last      string
	unchanged int
}

// sample returns why the bubble has not moved for stallSamples samples, or "".
func (w *stallWatch) sample(stacks []string) string {
	all := strings.Join(stacks, "\n")
	if all != w.last || len(matching(stacks, stateBusy)) > 0 {
		w.last, w.unchanged = all, 0
		return ""
	}
	w.unchanged++
	if reason := explainStall(stacks); w.unchanged >= stallSamples && reason != "" {
		return fmt.Sprintf("virtual time has stood still for %v of real time. %s", w.limit, reason)
	}
	return ""
}

// explainStall says which goroutines keep virtual time from passing. It returns "" if none waits for I/O, a mutex or sarama's ticker. A
// wait for another channel from outside the bubble is the test's own doing, and may be long.
func explainStall(stacks []string) string {
	if waiting := matching(stacks, stateMeter); len(waiting) > 0 {
		return "sarama does not work in virtual time: its metrics use a ticker from outside, and it holds locks while it waits.\n" +
			"Call streamtest.Kafka outside of Run and synctest.Test. Waiting are:\n\n" + strings.Join(waiting, "\n\n")
	}
	if waiting := matching(stacks, stateIO); len(waiting) > 0 {
		return "It cannot pass while a goroutine waits for a socket, a pipe or another process.\n" +
			"Use streamtest.New, which runs in real time, or keep the I/O in memory: serve HTTP with " +
			"httptest.NewTestServer, connect with net.Pipe, and give Kafka clients KafkaBroker.Dial. Waiting are:\n\n" +
			strings.Join(waiting, "\n\n")
	}
	if waiting := matching(stacks, stateMutex); len(waiting) > 0 {
		return "It cannot pass while a goroutine waits for a mutex, so a holder that sleeps or waits for a timeout " +
			"never wakes.\nUse streamtest.New, which runs in real time, or a channel as the lock. Waiting are:\n\n" +
			strings.Join(waiting, "\n\n")
	}
	return ""
}

func matching(stacks []string, state *regexp.Regexp) (found []string) {
	for _, stack := range stacks {
		if state.MatchString(stack) {
			found = append(found, stack)
		}
	}
	return found
}

// currentBubble returns the name by which stack traces know the caller's bubble.
func currentBubble() string {
	head := make([]byte, 128)
	return string(bubbleName.Find(head[:runtime.Stack(head, false)]))
}

// stacksByBubble returns the stacks of the goroutines in bubbles, without the caller's.
func stacksByBubble() map[string][]string {
	stacks := map[string][]string{}
	for _, stack := range allStacks()[1:] {
		head, _, _ := strings.Cut(stack, "\n")
		if bubble := bubbleName.FindString(head); bubble != "" {
			stacks[bubble] = append(stacks[bubble], stack)
		}
	}
	return stacks
}
