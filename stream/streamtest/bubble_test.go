package streamtest

import (
	"net"
	"strings"
	"sync"
	"testing"
	"time"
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
