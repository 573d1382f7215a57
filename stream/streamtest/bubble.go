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
			named <- currentBubble()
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
	var bubble, last string
	samples := time.NewTicker(limit / stallSamples)
	defer samples.Stop()
	for unchanged := 0; ; {
		select {
		case <-ended:
			return ""
		case bubble = <-named:
			continue
		case <-samples.C:
		}
		stacks := bubbleStacks(bubble)
		all := strings.Join(stacks, "\n")
		if all != last || len(matching(stacks, stateBusy)) > 0 {
			last, unchanged = all, 0
			continue
		}
		unchanged++
		if reason := explainStall(stacks); unchanged >= stallSamples && reason != "" {
			return fmt.Sprintf("virtual time has stood still for %v of real time. %s", limit, reason)
		}
	}
}

// explainStall returns "" if no goroutine waits for I/O or a mutex. A wait for a channel from outside the bubble is the
// test's own doing, and may be long.
func explainStall(stacks []string) string {
	if waiting := matching(stacks, stateIO); len(waiting) > 0 {
		return "It cannot pass while a goroutine waits for a socket, a pipe or another process.\n" +
			"Use streamtest.New, which runs in real time, or keep the I/O in memory: call an http.Handler with " +
			"httptest.NewRecorder, connect with net.Pipe, and give Kafka clients KafkaBroker.Dial. Waiting are:\n\n" +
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

// bubbleStacks returns the stacks of a bubble's goroutines, without the caller's.
func bubbleStacks(bubble string) (stacks []string) {
	buf := make([]byte, 1<<20)
	n := runtime.Stack(buf, true)
	for n == len(buf) {
		buf = make([]byte, 4*len(buf))
		n = runtime.Stack(buf, true)
	}
	for _, stack := range strings.Split(string(buf[:n]), "\n\n")[1:] {
		head, _, _ := strings.Cut(stack, "\n")
		if bubble != "" && bubbleName.FindString(head) == bubble {
			stacks = append(stacks, stack)
		}
	}
	return stacks
}
