package remotecopy

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A record's delay ends with the first state that has it, and a heartbeat changes nothing.
func TestDelays(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	acked := []time.Time{at(0), at(2), at(3), at(5)}
	got := delays(acked, []storedState{{1, at(1)}, {3, at(6)}, {3, at(7)}, {4, at(10)}})
	kit.Eq(t, "delays", got, []time.Duration{4 * time.Second, 3 * time.Second, 5 * time.Second})
}
