package wire

import (
	"errors"
	"io"
	"net"
	"os"
	"time"
)

const (
	// transferStep is how many bytes start the default TransferTimeout again. That asks for 9 kbit/s, so a dozen connections can
	// share a link of 128 kbit/s.
	transferStep = 32 << 10
	// progressInterval is how often the server looks at the progress of a slow transfer.
	progressInterval = time.Second
)

// transfer is the deadline of one request or response.
type transfer struct {
	*Server
	deadline time.Time
	bytes    int // since the last whole step
}

func (s *Server) beginTransfer() transfer {
	return transfer{Server: s, deadline: time.Now().Add(s.o.TransferTimeout)}
}

// advance counts bytes that have crossed at the given time, and reports whether the deadline has moved. It does not move by a
// trifle, so that a quick transfer never pays for a change of the timer.
func (t *transfer) advance(bytes int, at time.Time) bool {
	t.bytes += bytes
	if t.bytes < transferStep || !t.followsProgress {
		return false
	}
	t.bytes %= transferStep
	later := at.Add(t.o.TransferTimeout)
	if later.Sub(t.deadline) < 100*time.Millisecond {
		return false
	}
	t.deadline = later
	return true
}

// requestReader reads the rest of a large request, and moves the read deadline as it arrives.
type requestReader struct {
	conn     *conn
	began    time.Time
	transfer transfer
}

func (c *conn) restOfRequest() io.Reader {
	c.request = requestReader{conn: c, began: time.Now(), transfer: c.beginTransfer()}
	c.request.transfer.bytes = readBuffer
	return &c.request
}

func (r *requestReader) Read(p []byte) (int, error) {
	n, err := r.conn.in.Read(p)
	now := time.Now()
	if q := r.conn.queueCalls; q != nil && n > 0 && now.Sub(r.began) >= progressInterval {
		q.showLife()
	}
	if r.transfer.advance(n, now) {
		_ = r.conn.nc.SetReadDeadline(r.transfer.deadline)
	}
	return n, err
}

// writeVector sends a response, and may change vector. The caller has called beginWrite.
func (c *conn) writeVector(vector *net.Buffers) error {
	size := 0
	for _, p := range *vector {
		size += len(p)
	}
	if size <= transferStep || !c.followsProgress {
		_, err := vector.WriteTo(c.nc)
		return err
	}
	switch c.nc.(type) {
	case *net.TCPConn, *net.UnixConn:
		return c.writeToSocket(vector)
	default:
		return c.writeInSteps(*vector)
	}
}

// writeToSocket offers all bytes in one system call. It relies on a socket's ability to go on after a timeout.
func (c *conn) writeToSocket(vector *net.Buffers) error {
	t := c.beginTransfer()
	for {
		start := time.Now()
		_ = c.nc.SetWriteDeadline(start.Add(progressInterval))
		n, err := vector.WriteTo(c.nc)
		t.advance(int(n), start)
		if !errors.Is(err, os.ErrDeadlineExceeded) || !time.Now().Before(t.deadline) {
			return err
		}
	}
}

// writeInSteps is for connections that a timeout may break for good, as it does with TLS.
func (c *conn) writeInSteps(vector net.Buffers) error {
	defer clear(vector) // as Buffers.WriteTo does, so that an idle connection keeps no response
	t := c.beginTransfer()
	for _, p := range vector {
		for len(p) > 0 {
			n, err := c.nc.Write(p[:min(len(p), transferStep-t.bytes)])
			if err != nil {
				return err
			}
			p = p[n:]
			if t.advance(n, time.Now()) {
				_ = c.nc.SetWriteDeadline(t.deadline)
			}
		}
	}
	return nil
}
