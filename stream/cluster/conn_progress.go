package cluster

import (
	"context"
	"net"
	"time"
)

// progressInterval is the least time between two reports that a response is still arriving. A quicker response is not reported.
const progressInterval = 500 * time.Millisecond

// progressClock says when to report the progress of a response. Its zero value is ready for the next response.
type progressClock struct{ last time.Time }

// isDue is called when bytes have arrived.
func (p *progressClock) isDue() bool {
	now := time.Now()
	if p.last.IsZero() {
		p.last = now
	}
	if now.Sub(p.last) < progressInterval {
		return false
	}
	p.last = now
	return true
}

// progressConn is a connection of franz-go that reports responses which arrive slowly.
type progressConn struct {
	*linkConn
	clock      progressClock // mu guards it
	onProgress func()
}

func (c *clusterClient) dialWithProgress(ctx context.Context, network, address string, onProgress func()) (net.Conn, error) {
	nc, err := c.dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &progressConn{linkConn: nc.(*linkConn), onProgress: onProgress}, nil
}

// SetReadDeadline is called before each response.
func (c *progressConn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	c.clock = progressClock{}
	c.mu.Unlock()
	return c.linkConn.SetReadDeadline(t)
}

func (c *progressConn) Read(p []byte) (int, error) {
	n, err := c.linkConn.Read(p)
	c.mu.Lock()
	isDue := n > 0 && c.clock.isDue()
	c.mu.Unlock()
	if isDue {
		c.onProgress()
	}
	return n, err
}
