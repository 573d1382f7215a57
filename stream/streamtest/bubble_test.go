package streamtest

import (
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A bubble that stands still is given up, with the reason, the way out and the goroutine.
func TestStalledBubbleIsExplained(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Skip("needs loopback:", err)
	}
	var mutex sync.Mutex
	mutex.Lock()
	for reason, c := range map[string]struct{ block, release func() }{
		"waits for a socket": {func() { _, _ = listener.Accept() }, func() { _ = listener.Close() }},
		"waits for a mutex":  {mutex.Lock, mutex.Unlock},
	} {
		ended := make(chan struct{})
		stall := inBubble(t, 60*time.Millisecond, func(*testing.T) {
			defer close(ended)
			go c.block()
			<-time.After(time.Hour)
		})
		c.release()
		<-ended
		for _, want := range []string{reason, "streamtest.New", "TestStalledBubbleIsExplained"} {
			if !strings.Contains(stall, want) {
				t.Errorf("the report lacks %q:\n%s", want, stall)
			}
		}
	}
}

// A bubble of the test's own is watched from the call of Kafka until it ends.
func TestStallInAnOwnBubbleIsExplained(t *testing.T) {
	kit.Slow(t)
	var watches bubbleWatches
	var mutex sync.Mutex
	mutex.Lock()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		synctest.Test(t, func(t *testing.T) {
			watches.add(t)
			mutex.Lock()
			defer mutex.Unlock()
		})
	}()
	var stall string
	kit.Await(t, time.Minute, "the stall is noticed", func() bool {
		stall = watches.sample()
		return stall != ""
	})
	mutex.Unlock()
	<-ended
	kit.Contains(t, stall, t.Name(), "waits for a mutex")
	kit.Await(t, time.Minute, "the watch ends", func() bool { return watches.sample() == "" && len(watches.byBubble) == 0 })

	isWatched := func() bool {
		ownBubbles.mu.Lock()
		defer ownBubbles.mu.Unlock()
		return ownBubbles.byBubble[currentBubble()] != nil
	}
	synctest.Test(t, func(t *testing.T) {
		Kafka(t)
		kit.Eq(t, "Kafka has its bubble watched", isWatched(), true)
	})
	Run(t, func(t *testing.T, _ *stream.Engine) {
		Kafka(t)
		kit.Eq(t, "that of Run is watched twice", isWatched(), false)
	})
}
