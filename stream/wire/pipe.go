package wire

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// pipeBuffer is how many bytes can be written to a pipe ahead of its reader.
const pipeBuffer = 64 << 10

// pipeConn is one end of a connection in memory. Unlike net.Pipe it has a buffer, which clients that pipeline need. It
// waits only on a sync.Cond, so virtual time advances meanwhile. Its errors are those of a TCP socket, since clients decide by them
// whether to connect again.
type pipeConn struct {
	in, out       *pipe
	local, remote pipeAddr
}

type pipeAddr string

func (pipeAddr) Network() string  { return "tcp" }
func (a pipeAddr) String() string { return string(a) }

// pipe is one direction of a connection.
type pipe struct {
	mu      sync.Mutex
	changed sync.Cond
	buf     bytes.Buffer
	// lent is the unread rest of the running Write, whose bytes come after those of buf. The reader copies straight from it.
	lent           []byte
	writing        bool
	reader, writer pipeEnd
}

type pipeEnd struct {
	closed   bool
	deadline time.Time
	timer    *time.Timer
	fires    time.Time // zero if the timer is not running
}

func newPipe(address string) (client, server net.Conn) {
	up, down := new(pipe), new(pipe)
	up.changed.L, down.changed.L = &up.mu, &down.mu
	const from = "127.0.0.1:0"
	return &pipeConn{down, up, from, pipeAddr(address)}, &pipeConn{up, down, pipeAddr(address), from}
}

func (e *pipeEnd) err() error {
	switch {
	case e.closed:
		return net.ErrClosed
	case !e.deadline.IsZero() && time.Until(e.deadline) <= 0:
		return os.ErrDeadlineExceeded
	}
	return nil
}

// wait returns after a change, and at the latest at e's deadline. A deadline that moves ahead costs no timer operation.
func (p *pipe) wait(e *pipeEnd) {
	if !e.deadline.IsZero() && (e.fires.IsZero() || e.deadline.Before(e.fires)) {
		e.fires = e.deadline
		if e.timer == nil {
			e.timer = time.AfterFunc(time.Until(e.fires), func() { p.change(func() { e.fires = time.Time{} }) })
		} else {
			e.timer.Reset(time.Until(e.fires))
		}
	}
	p.changed.Wait()
}

func (p *pipe) change(fn func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fn()
	p.changed.Broadcast()
}

func (c *pipeConn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.local, Addr: c.remote, Err: err}
}

func (c *pipeConn) Read(b []byte) (int, error) {
	p := c.in
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		if err := p.reader.err(); err != nil {
			return 0, c.opError("read", err)
		}
		n, _ := p.buf.Read(b)
		direct := copy(b[n:], p.lent)
		p.lent = p.lent[direct:]
		if n += direct; n > 0 || len(b) == 0 {
			if p.writing && p.fits() {
				p.changed.Broadcast()
			}
			return n, nil
		}
		if p.writer.closed {
			return 0, io.EOF
		}
		p.wait(&p.reader)
	}
}

func (p *pipe) fits() bool { return p.buf.Len()+len(p.lent) <= pipeBuffer }

func (c *pipeConn) Write(b []byte) (int, error) {
	p := c.out
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.writing {
		p.changed.Wait() // the running Write has the same deadline
	}
	p.writing, p.lent = true, b
	defer func() {
		p.writing, p.lent = false, nil
		p.changed.Broadcast()
	}()
	p.changed.Broadcast()
	for len(p.lent) > 0 {
		err := p.writer.err()
		if err == nil && p.reader.closed {
			err = os.NewSyscallError("write", syscall.EPIPE)
		}
		if err != nil {
			return len(b) - len(p.lent), c.opError("write", err)
		}
		if p.fits() {
			p.buf.Write(p.lent)
			break
		}
		p.wait(&p.writer)
	}
	return len(b), nil
}

func (e *pipeEnd) close() {
	e.closed = true
	if e.timer != nil {
		e.timer.Stop()
	}
}

func (c *pipeConn) Close() (err error) {
	c.in.change(func() {
		if c.in.reader.closed {
			err = c.opError("close", net.ErrClosed)
		}
		c.in.reader.close()
	})
	c.out.change(c.out.writer.close)
	return err
}

func (c *pipeConn) setDeadline(p *pipe, e *pipeEnd, t time.Time, mayWait bool) error {
	if e.closed {
		return c.opError("set", net.ErrClosed)
	}
	e.deadline = t
	if mayWait && !t.IsZero() && (e.fires.IsZero() || t.Before(e.fires)) {
		p.changed.Broadcast()
	}
	return nil
}

func (c *pipeConn) SetReadDeadline(t time.Time) error {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	return c.setDeadline(c.in, &c.in.reader, t, true)
}

func (c *pipeConn) SetWriteDeadline(t time.Time) error {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	return c.setDeadline(c.out, &c.out.writer, t, c.out.writing)
}

func (c *pipeConn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *pipeConn) LocalAddr() net.Addr  { return c.local }
func (c *pipeConn) RemoteAddr() net.Addr { return c.remote }
