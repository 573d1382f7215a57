package wire

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A pipe delivers all bytes in order, whatever the sizes of writes and reads, and then its end.
func TestPipeKeepsBytes(t *testing.T) {
	rng, want := kit.Rand(t), make([]byte, 1<<20)
	for i := range want {
		want[i] = byte(rng.Uint32())
	}
	a, b := newPipe("")
	go func() {
		defer a.Close()
		for p := want; len(p) > 0; {
			n, _ := a.Write(p[:min(len(p), rng.IntN(1<<rng.IntN(19)))])
			p = p[n:]
		}
	}()
	kit.Eq(t, "equal", bytes.Equal(kit.Must(io.ReadAll(b))(t), want), true)
}

// A deadline that is moved while a call waits is exact in virtual time.
func TestPipeDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := newPipe("")
		defer a.Close()
		kit.Must(a.Write(make([]byte, pipeBuffer)))(t)
		for _, op := range []func([]byte) (int, error){a.Read, a.Write} {
			for _, d := range []time.Duration{2 * time.Second, time.Hour} {
				start := time.Now()
				a.SetDeadline(start.Add(time.Minute))
				time.AfterFunc(time.Second, func() { a.SetDeadline(start.Add(d)) })
				_, err := op([]byte{0})
				kit.Eq(t, "timeout", os.IsTimeout(err), true)
				kit.Eq(t, "wait", time.Since(start), d)
			}
		}
	})
}

// After either end has closed, a pipe gives the errors of a socket.
func TestPipeErrors(t *testing.T) {
	a, b := newPipe("")
	kit.Check(t, b.Close())
	_, err := a.Read(make([]byte, 1))
	kit.Eq(t, "a read", err, io.EOF)
	_, err = a.Write([]byte("x"))
	kit.ErrorOf(t, "a write", err, syscall.EPIPE)
	kit.Eq(t, "it is taken for the end of a response", errors.Is(err, io.EOF), false)

	_, err = b.Write([]byte("x"))
	for _, err := range []error{err, b.SetDeadline(time.Now()), b.Close()} {
		kit.ErrorOf(t, "a call on the closed end", err, net.ErrClosed)
	}
}
