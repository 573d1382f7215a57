// Package proxy stands between a service and one TCP address, and lets a test hold or cut what passes. It knows no protocol, and changes
// no byte, so TLS passes through.
//
// An *exchange* begins when the service sends on a new connection, or after an answer. Its *request* is all that the service sends on
// that connection until bytes come back. Those are its *answer*.
//
// # Invariants
//
//   - A proxy connects only to its target, whatever the service sends.
//   - Once its context has ended, a proxy passes on nothing more that it reads or holds.
package proxy

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"
)

// Hooks are how a test sees and steers a proxy. All are required. They are called concurrently, but for one connection in order.
type Hooks struct {
	// Admit is called for each new connection. If it returns false, the connection is reset, and the target sees nothing of it.
	Admit func() bool
	// Begin is called before the target gets the first byte of a request, and holds the request until it returns. If it returns nil, the
	// connection is cut in place of the request.
	Begin func() End
	// Fail is called if the proxy cannot accept a connection, or cannot connect to the target.
	Fail func(error)
}

// End is called once for an exchange: before the service gets the first byte of the answer, or when the connection has closed without one.
// digest is equal for equal requests. If it returns false, the connection is cut in place of the answer.
type End func(isAnswered bool, digest uint64) (passes bool)

// Proxy passes the connections of one listener on to one address.
type Proxy struct {
	listener net.Listener
	target   string
	hooks    Hooks

	isClosing chan struct{}
	accepting sync.WaitGroup
	serving   sync.WaitGroup // counts the links

	mu struct {
		sync.Mutex
		cuts map[*link]context.CancelFunc
	}
}

// Start serves a listener. The end of ctx is the death of the service: all connections are cut, and new ones are reset until Close.
func Start(ctx context.Context, listener net.Listener, target string, hooks Hooks) *Proxy {
	p := &Proxy{listener: listener, target: target, hooks: hooks, isClosing: make(chan struct{})}
	p.mu.cuts = map[*link]context.CancelFunc{}
	p.accepting.Go(func() { p.accept(ctx) })
	return p
}

// Addr returns the address for the service.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// CutAll cuts the connections that are open.
func (p *Proxy) CutAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, cut := range p.mu.cuts {
		cut()
	}
}

// Wait returns when all connections to the target are closed, and no hook is called for them any more. The context has to have ended.
func (p *Proxy) Wait() {
	p.CutAll() // once it has had the lock, no link is added
	p.serving.Wait()
}

// Close closes the listener, and waits for all goroutines. The context has to have ended. It must be called only once.
func (p *Proxy) Close() {
	close(p.isClosing)
	_ = p.listener.Close() // it only ends Accept
	p.accepting.Wait()
	p.Wait()
}

func (p *Proxy) accept(ctx context.Context) {
	for {
		conn, err := p.listener.Accept()
		if err == nil {
			p.add(ctx, conn)
			continue
		}
		select {
		case <-p.isClosing:
		default:
			p.hooks.Fail(err)
		}
		return
	}
}

// add starts the link for a connection of the service.
func (p *Proxy) add(ctx context.Context, service net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if ctx.Err() != nil {
		reset(service)
		return
	}
	linkCtx, cut := context.WithCancel(ctx)
	l := &link{service: service, begin: p.hooks.Begin, cut: cut, life: ctx}
	p.mu.cuts[l] = cut
	p.serving.Go(func() {
		defer cut()
		p.serve(linkCtx, l)
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.mu.cuts, l)
	})
}

// dialTime limits a connection attempt to the target.
const dialTime = 30 * time.Second

func (p *Proxy) serve(ctx context.Context, l *link) {
	if !p.hooks.Admit() {
		reset(l.service)
		return
	}
	var err error
	dialer := net.Dialer{Timeout: dialTime}
	if l.target, err = dialer.DialContext(ctx, "tcp", p.target); err != nil {
		if ctx.Err() == nil {
			p.hooks.Fail(fmt.Errorf("cannot connect: %w", err))
		}
		reset(l.service)
		return
	}
	l.relay(ctx)
}

// reset closes a connection so that its peer gets an error, and not the end of a stream.
func reset(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // it fails only if the connection is gone
	}
	_ = conn.Close() // the same
}
