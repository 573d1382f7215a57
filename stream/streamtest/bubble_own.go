package streamtest

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// This file watches bubbles that a test has made itself. No goroutine or timer that starts in a bubble sees real time, so one timer runs
// from the start of the test binary. It has no goroutine between its ticks, and so no check for leaks finds it.

var (
	// watchedBubbles has the names of the bubbles that inBubble watches, as its keys.
	watchedBubbles sync.Map
	ownBubbles     bubbleWatches
)

func init() {
	if testing.Testing() {
		time.AfterFunc(stallLimit/stallSamples, checkOwnBubbles)
	}
}

// checkOwnBubbles ends the test binary if a bubble stands still, as the test's timeout would do much later. Nothing else makes
// synctest.Test return.
func checkOwnBubbles() {
	if stall := ownBubbles.sample(); stall != "" {
		panic("streamtest: " + stall)
	}
	time.AfterFunc(stallLimit/stallSamples, checkOwnBubbles)
}

// bubbleWatches holds the watches of some bubbles. The zero value is empty.
type bubbleWatches struct {
	mu       sync.Mutex
	byBubble map[string]*ownWatch
}

type ownWatch struct {
	stallWatch
	test string
}

// add watches the caller's bubble, unless it is watched already.
func (ws *bubbleWatches) add(t testing.TB) {
	bubble := currentBubble()
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if _, isWatched := watchedBubbles.Load(bubble); isWatched || bubble == "" || ws.byBubble[bubble] != nil {
		return
	}
	if ws.byBubble == nil {
		ws.byBubble = map[string]*ownWatch{}
	}
	ws.byBubble[bubble] = &ownWatch{limit: stallLimit, test: t.Name()}

	// A goroutine that is left can keep the bubble from ending. Otherwise no sample should disturb later tests.
	t.Cleanup(func() {
		if explainStall(stacksByBubble()[bubble]) == "" {
			ws.mu.Lock()
			defer ws.mu.Unlock()
			delete(ws.byBubble, bubble)
		}
	})
}

// sample returns which test stands still and why, or "". It drops the watches of bubbles that have ended.
func (ws *bubbleWatches) sample() string {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if len(ws.byBubble) == 0 {
		return ""
	}
	stacks := stacksByBubble()
	for bubble, watch := range ws.byBubble {
		if len(stacks[bubble]) == 0 {
			delete(ws.byBubble, bubble)
		} else if stall := watch.sample(stacks[bubble]); stall != "" {
			return fmt.Sprintf("%s: %s", watch.test, stall)
		}
	}
	return ""
}
