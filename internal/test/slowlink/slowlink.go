// Package slowlink puts a network link with a bandwidth, a delay and outages between a client and its servers. It works in virtual
// and in real time. All connections share the bandwidth and take turns packet by packet. No packet is lost.
package slowlink

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// Rates, in bits a second.
const (
	Kbit = 1000
	Mbit = 1000 * Kbit
)

// Config describes a link.
type Config struct {
	// Rate is the bandwidth of each direction, in bits a second. 0 means no limit.
	Rate int
	// RoundTrip is the delay of both directions together.
	RoundTrip time.Duration
	// Buffer is about how many bytes a sender can write ahead of the link, as into the buffer of a socket. Default: 256 KiB.
	Buffer int
	// IgnoresResets makes the link deliver what a client has written even if it closes after SetLinger(0), as a proxy does.
	IgnoresResets bool
}

// DialFunc opens a connection.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Link is safe for concurrent use.
type Link struct {
	config  Config
	dial    DialFunc
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		rate     int
		isDown   bool
		up, down lane
		circuits map[*circuit]struct{}
	}
}

// lane is one direction of the link.
type lane struct {
	freeAt time.Time // when the packets that have had their turn will have left
	bytes  int64
}

// circuit is one connection over the link.
type circuit struct {
	open, alive context.Context // a circuit that is open and not alive is silent
	cut, freeze context.CancelFunc
}

// New returns a link to the servers that dial reaches, or to TCP addresses if dial is nil. Close it after its clients.
func New(dial DialFunc, c Config) *Link {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	c.Buffer = cmp.Or(c.Buffer, 256<<10)
	l := &Link{config: c, dial: dial}
	l.mu.rate = c.Rate
	l.mu.circuits = map[*circuit]struct{}{}
	return l
}

// SetRate changes the bandwidth, also for open connections.
func (l *Link) SetRate(bitsPerSecond int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.rate = bitsPerSecond
}

// SetDown makes new connections fail, or succeed again. Cut and Freeze end the open ones.
func (l *Link) SetDown(isDown bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.isDown = isDown
}

// Cut closes the open connections at both ends.
func (l *Link) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.mu.circuits {
		c.cut()
	}
}

// Freeze makes the open connections silent for good, and tells neither end.
func (l *Link) Freeze() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.mu.circuits {
		c.freeze()
	}
}

// Traffic returns the bytes that have crossed the link to the servers and from them.
func (l *Link) Traffic() (up, down int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.up.bytes, l.mu.down.bytes
}

// Close ends all connections, and waits for their goroutines.
func (l *Link) Close() {
	l.SetDown(true)
	l.Cut()
	l.running.Wait()
}

var errDown = errors.New("the link is down")

// Dial connects over the link.
func (l *Link) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	outer, inner := net.Pipe()
	c, err := l.connect(ctx, inner, network, address)
	if err != nil {
		return nil, err
	}
	if l.config.IgnoresResets {
		return outer, nil
	}
	return resettable{outer, c}, nil
}

type resettable struct {
	net.Conn
	circuit *circuit
}

// SetLinger with 0 discards what the connection has not sent. Unlike a socket, it does not wait for Close.
func (r resettable) SetLinger(seconds int) error {
	if seconds == 0 && r.circuit.alive.Err() == nil {
		r.circuit.cut()
	}
	return nil
}

// Serve is a proxy that connects each client of the listener to a TCP address, over the link. It returns when the listener is closed.
func (l *Link) Serve(listener net.Listener, address string) {
	var dialing sync.WaitGroup
	defer dialing.Wait()
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		dialing.Go(func() {
			if _, err := l.connect(context.Background(), client, "tcp", address); err != nil {
				_ = client.Close()
			}
		})
	}
}

// connect dials a server, and carries bytes between it and the client until one of them closes.
func (l *Link) connect(ctx context.Context, client net.Conn, network, address string) (*circuit, error) {
	chans.Sleep(ctx, l.config.RoundTrip)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	server, err := l.dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.isDown {
		_ = server.Close()
		return nil, errDown
	}

	c := new(circuit)
	c.open, c.cut = context.WithCancel(context.Background())
	c.alive, c.freeze = context.WithCancel(c.open)
	l.mu.circuits[c] = struct{}{}
	l.carry(c, client, server, &l.mu.up)
	l.carry(c, server, client, &l.mu.down)
	l.running.Go(func() {
		<-c.open.Done()
		_ = client.Close()
		_ = server.Close()
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.mu.circuits, c)
	})
	return c, nil
}

type packet struct {
	data []byte
	at   time.Time // when it was written, and later when it arrives
}

// carry starts the three goroutines of one direction: they fill the sender's buffer, take turns on the lane, and deliver.
func (l *Link) carry(c *circuit, from, to net.Conn, lane *lane) {
	size := 4 << 10
	if l.config.Rate == 0 {
		size = 32 << 10
	}
	buffered := make(chan packet, l.config.Buffer/size)
	inFlight := make(chan packet, 512)
	l.running.Go(func() {
		defer close(buffered)
		buffer := make([]byte, size)
		for {
			n, err := from.Read(buffer)
			if err != nil || !send(c.open, buffered, packet{bytes.Clone(buffer[:n]), time.Now()}) {
				return
			}
		}
	})
	l.running.Go(func() {
		defer close(inFlight)
		for p := range buffered {
			if c.alive.Err() != nil {
				return
			}
			leftAt := l.takeTurn(lane, p)
			chans.Sleep(c.alive, time.Until(leftAt))
			send(c.alive, inFlight, packet{p.data, leftAt.Add(l.config.RoundTrip / 2)})
		}
	})
	l.running.Go(func() {
		for p := range inFlight {
			chans.Sleep(c.alive, time.Until(p.at))
			if c.alive.Err() != nil {
				return
			}
			if _, err := to.Write(p.data); err != nil {
				break
			}
		}
		if c.alive.Err() == nil {
			c.cut()
		}
	})
}

func send(ctx context.Context, to chan<- packet, p packet) bool {
	select {
	case to <- p:
		return true
	case <-ctx.Done():
		return false
	}
}

// maxOversleep is how much time a packet may make up for. In real time a sleep ends late, which would otherwise lower the rate.
const maxOversleep = 20 * time.Millisecond

// takeTurn reserves the lane for a packet, and returns when its last byte leaves.
func (l *Link) takeTurn(lane *lane, p packet) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	lane.bytes += int64(len(p.data))
	if l.mu.rate == 0 {
		return p.at
	}
	for _, earliest := range []time.Time{p.at, time.Now().Add(-maxOversleep)} {
		if lane.freeAt.Before(earliest) {
			lane.freeAt = earliest
		}
	}
	lane.freeAt = lane.freeAt.Add(time.Duration(8*len(p.data)) * time.Second / time.Duration(l.mu.rate))
	return lane.freeAt
}
