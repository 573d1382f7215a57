package wire

import (
	"hash/maphash"
	"maps"
	"sync"
	"time"
)

const (
	quotaBurst      = time.Second // a client may be this far ahead of its rate
	maxThrottle     = 24 * time.Hour
	maxQuotaClients = 4096 // further client ids share one quota
)

var quotaSeed = maphash.MakeSeed()

// quota limits the byte rate of each client id.
type quota struct {
	rate int64 // bytes per second; 0: no limit
	mu   sync.Mutex
	paid map[uint64]time.Time // when the bytes so far are due at that rate, by hash of the client id
}

// charge counts n bytes, and returns how long the client has to pause.
func (q *quota) charge(clientID string, n int) time.Duration {
	if q.rate == 0 {
		return 0
	}
	key, now := maphash.String(quotaSeed, clientID), time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.paid == nil {
		q.paid = map[uint64]time.Time{}
	}
	if _, known := q.paid[key]; !known && len(q.paid) >= maxQuotaClients {
		maps.DeleteFunc(q.paid, func(_ uint64, t time.Time) bool { return !t.After(now) })
		if len(q.paid) >= maxQuotaClients {
			key = 0
		}
	}
	debt := min(max(q.paid[key].Sub(now), 0)+time.Duration(n)*time.Second/time.Duration(q.rate), maxThrottle)
	q.paid[key] = now.Add(debt)
	return max(debt-quotaBurst, 0)
}

// throttle charges n bytes, and returns the pause in ms for the response. As in Kafka, the response goes out at once,
// and the connection is then not read for that time (KIP-219).
func (c *conn) throttle(q *quota, n int) int32 {
	c.pause = q.charge(c.clientID, n)
	return int32(c.pause.Milliseconds())
}
