package broker

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The clock matches the wall clock to the millisecond, however often it is read.
func TestClockFollowsTheWallClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		for _, d := range []time.Duration{
			0, 300 * time.Microsecond, 600 * time.Microsecond, time.Microsecond, 5 * time.Millisecond, time.Hour,
			999 * time.Microsecond, time.Nanosecond,
		} {
			time.Sleep(d)
			for range 3 {
				if got, want := c.millis(), time.Now().UnixMilli(); got != want {
					t.Fatalf("after %v: %d, want %d", d, got, want)
				}
			}
		}
	})
	at := time.UnixMilli(5)
	stepped := clock{wall: func() time.Time { return at }}
	for _, ms := range []int64{5, 4, 1 << 40} {
		at = time.UnixMilli(ms)
		if stepped.millis() != ms {
			t.Fatalf("%d, want %d", stepped.millis(), ms)
		}
	}
}

// Sleep is no clock jump: records expire on time on a machine that sleeps every night. A jump is still noticed. (F8)
func TestSleepIsNoClockJump(t *testing.T) {
	withCompactingBroker(t, func(c *compactingBroker) {
		var asleep atomic.Int64
		synctest.Wait()
		before := c.b.clock.timeAsleep()
		c.b.clock.asleep = func() time.Duration { return before + time.Duration(asleep.Load()) }
		week := map[string]string{"cleanup.policy": "delete", "retention.ms": "604800000"}
		kit.Check(c.T, c.b.Catalog.AlterTopic("a", week, nil))
		c.set("k", []byte("v"))
		for day := 1; day <= 7; day++ {
			kit.Advance(time.Second)
			asleep.Add(int64(24 * time.Hour))
			c.ahead.Add(int64(24 * time.Hour))
			kit.Advance(cleanInterval)
			kit.Eq(c.T, "expired", c.handle.Load().l.StartOffset() > 0, day == 7)
		}
		asleep.Add(int64(8 * time.Hour))
		c.ahead.Add(int64(10 * time.Hour))
		kit.Advance(cleanInterval)
		kit.Eq(c.T, "jump", c.b.cleaner.clock.Ahead, 2*time.Hour)
	})
}
