package cluster

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
)

// link is what a client has learned about the network between itself and one broker. Produce requests keep to the limit of up, and
// fetches to that of down.
type link struct {
	up, down gauge.Gauge
	probing  chans.Mutex
	mu       struct {
		sync.Mutex
		probedLimit   int       // of up after the last probe; 0 before the first
		trustedBytes  int       // may go without that first probe, since its short part was quick
		timedOutAt    time.Time // of the last large request
		distrustUntil time.Time
	}
}

func newLink() *link { return &link{probing: make(chans.Mutex, 1)} }

// links has a link for each broker, since one may be much farther away than the others.
type links struct {
	byAddress   sync.Map // host:port → *link
	byBroker    sync.Map // id → *link
	activity    activity
	connectTime atomic.Int64 // of the last connection, as a time.Duration
}

func (l *links) at(address string) *link {
	found, _ := l.byAddress.LoadOrStore(address, newLink())
	return found.(*link)
}

// to returns the link to a broker. Before the first connection it returns one that is not kept, so look it up for each use.
func (l *links) to(broker int32) *link {
	if found, ok := l.byBroker.Load(broker); ok {
		return found.(*link)
	}
	return newLink()
}

// OnBrokerConnect implements kgo.HookBrokerConnect.
func (l *links) OnBrokerConnect(b kgo.BrokerMetadata, _ time.Duration, _ net.Conn, _ error) {
	l.byBroker.Store(b.NodeID, l.at(net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))))
}

const (
	// maxPause is how long a response may go without a byte. It is the time that franz-go allows for a whole response.
	maxPause = 10 * time.Second
	// A response that has been arriving for judgeAfter, at a rate at which it needs over maxResponseTime, is given up for a smaller one.
	judgeAfter      = time.Second
	maxResponseTime = 20 * time.Second
	// readBufferBytes is the size of franz-go's buffer. Only a larger Read shows how much of a response is missing.
	readBufferBytes = 4 << 10
	// smallRequestBytes is a size that no link is too slow for.
	smallRequestBytes = 4 << 10
)

// linkConn is a connection of franz-go. It tells the link's gauges of timeouts and of the speed of responses. It also extends the
// deadlines of a response whose bytes keep coming, and of a request that cannot be made smaller.
//
// It relies on how franz-go uses a connection. Each request is one Write, and a large Read asks for the rest of its response. A
// deadline is set before each request and each response, and is cleared afterwards. One that has already passed cancels the call.
type linkConn struct {
	net.Conn
	link     *link
	activity *activity
	// keepsResponses says that no response is given up for a smaller one.
	keepsResponses bool

	mu struct {
		sync.Mutex
		writeBy      time.Time // the deadline of the request; zero if it has none or is canceled
		unanswered   int       // requests whose responses have not been read
		requestedAt  time.Time // since when the oldest of those has been the oldest
		requestBytes int       // of the largest of those, until the last response begins
		sentBy       time.Time // when that request will have crossed the link, if it has got extra time
		response     incoming
	}
}

// incoming is a response that is being read.
type incoming struct {
	deadline     time.Time // zero if it has none or is canceled
	limit        int       // of the link, when the response was asked for
	bytes        int
	first, last  time.Time     // when bytes arrived
	longestPause time.Duration // which is a stall, and says nothing about the rate
}

// isTooSlow reports whether it is better to ask for less than to wait for the missing bytes. Asking for less does not help if the
// response is far above the limit already: a broker sends at least one whole batch.
func (r *incoming) isTooSlow(missing int) bool {
	size := r.bytes + missing
	took := r.last.Sub(r.first) - r.longestPause
	if missing <= readBufferBytes || took < judgeAfter || size/2 > r.limit || r.limit == gauge.Least {
		return false
	}
	return took.Seconds()*float64(size)/float64(r.bytes) > maxResponseTime.Seconds()
}

var errSlowResponse = fmt.Errorf("the response is too large for the speed of the link: %w", os.ErrDeadlineExceeded)

func (c *linkConn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.writeBy = time.Time{}
	if t.After(time.Now()) {
		c.mu.writeBy = t
	}
	return c.Conn.SetWriteDeadline(t)
}

func (c *linkConn) Write(request []byte) (int, error) {
	c.beginRequest(len(request))
	n, err := c.Conn.Write(request)
	if err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.mu.writeBy.IsZero() {
			c.failed()
		}
	}
	return n, err
}

// beginRequest gives a request extra time by its size. Its progress cannot be watched, because Write returns as soon as buffers along
// the way have taken the bytes.
func (c *linkConn) beginRequest(bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.unanswered == 0 {
		c.mu.requestedAt = time.Now()
		c.mu.requestBytes = 0
	}
	c.mu.unanswered++
	c.mu.requestBytes = max(c.mu.requestBytes, bytes)
	if extra := c.link.up.ExtraTime(bytes); extra > 0 && !c.mu.writeBy.IsZero() {
		c.mu.sentBy = time.Now().Add(extra)
		_ = c.Conn.SetWriteDeadline(c.mu.writeBy.Add(extra)) // a closed connection fails the write
	}
}

func (c *linkConn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	ended := c.mu.response
	c.mu.response = incoming{}
	switch now := time.Now(); {
	case t.IsZero():
		c.link.down.Completed(ended.bytes, ended.last.Sub(ended.first))
		c.mu.unanswered = max(c.mu.unanswered-1, 0)
		if c.mu.unanswered > 0 {
			c.mu.requestedAt = now
		}
	case t.After(now):
		t = t.Add(max(c.mu.sentBy.Sub(now), 0))
		c.mu.response = incoming{deadline: t, limit: c.link.down.Limit()}
	}
	return c.Conn.SetReadDeadline(t)
}

func (c *linkConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mu.response.deadline.IsZero():
	case err != nil:
		c.failed()
	case n > 0:
		c.received(n)
		if !c.keepsResponses && c.mu.response.isTooSlow(len(p)-n) {
			c.timedOut()
			return n, errSlowResponse
		}
	}
	return n, err
}

// received counts bytes of the response, and moves its deadline; mu is held.
func (c *linkConn) received(bytes int) {
	r := &c.mu.response
	if r.bytes > 0 {
		r.longestPause = max(r.longestPause, time.Since(r.last))
	}
	r.last = time.Now()
	if r.bytes == 0 {
		r.first = r.last
	}
	if r.bytes == 0 && c.mu.unanswered <= 1 {
		c.mu.requestBytes = 0
		c.mu.sentBy = time.Time{}
	}
	r.bytes += bytes
	c.activity.note(r)

	// The deadline moves in steps, so that a quick response never pays for a change of the timer.
	if later := r.last.Add(maxPause); later.Sub(r.deadline) > maxPause/100 {
		r.deadline = later
		_ = c.Conn.SetReadDeadline(later) // a closed connection fails the next read
	}
}

// failed takes any error that comes late for a timeout, since it may be that of the broker or of a proxy; mu is held.
func (c *linkConn) failed() {
	if time.Since(c.mu.requestedAt) > gauge.Target {
		c.timedOut()
	}
}

// timedOut shrinks the limit of the direction that may have been too slow; mu is held.
func (c *linkConn) timedOut() {
	c.mu.response = incoming{}
	if c.mu.requestBytes <= smallRequestBytes {
		c.link.down.TimedOut()
		return
	}
	c.link.requestTimedOut(c.mu.requestedAt)
	discardUnsent(c.Conn)
}

// discardUnsent makes a socket drop its buffer when it is closed. Otherwise it would go on sending megabytes, and take the link from
// the next attempt.
func discardUnsent(nc net.Conn) {
	switch nc := nc.(type) {
	case interface{ SetLinger(seconds int) error }:
		_ = nc.SetLinger(0) // the next attempt is only slower without it
	case interface{ NetConn() net.Conn }:
		discardUnsent(nc.NetConn())
	case tiedConn:
		discardUnsent(nc.Conn)
	}
}
