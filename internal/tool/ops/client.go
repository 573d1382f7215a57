package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"time"
)

const (
	greetingTimeout = 3 * time.Second // a stopped process accepts connections, but does not greet
	cancelTimeout   = 5 * time.Second // for a canceled operation to clean up and say how far it got
)

// connect dials the socket, and returns the connection once the server has sent its greeting.
func (t *Target) connect(ctx context.Context) (net.Conn, *json.Decoder, error) {
	c, err := t.dial()
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var hello reply
	d := json.NewDecoder(c)
	_ = c.SetDeadline(time.Now().Add(greetingTimeout))
	switch err = d.Decode(&hello); {
	case ctx.Err() != nil:
		err = ctx.Err()
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = fmt.Errorf("the program does not answer within %v", greetingTimeout)
	case err != nil:
		err = fmt.Errorf("the program does not answer: %w", err)
	case hello.Speaks != protocolVersion:
		err = &versionError{program: cmp.Or(hello.Speaks, hello.Version), command: protocolVersion}
	case hello.Error != nil:
		err = hello.Error
	default:
		_ = c.SetDeadline(time.Time{})
		return c, d, nil
	}
	c.Close()
	return nil, nil, err
}

// ErrLostConnection means that the running program may have got a request, and has not finished its reply.
var ErrLostConnection = errors.New("lost the connection to the running program")

// callSocket runs an operation through the socket.
func callSocket[Result any](ctx context.Context, t *Target, op string, req any, each func(Result) error) error {
	body, err := json.Marshal(req)
	if err != nil {
		return err
	}
	c, d, err := t.connect(ctx)
	if err != nil {
		return fmt.Errorf("cannot reach the running program: %w", err)
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() {
		_ = c.SetDeadline(time.Now().Add(cancelTimeout))
		closeWrite(c)
	})()
	upload := uploadOf(req)
	// If the server refuses a request before it has read all of it, this write fails, and the reply says why.
	_ = json.NewEncoder(c).Encode(request{Version: protocolVersion, Op: op, Body: body, Bytes: upload.Size})
	if upload.Size > 0 {
		defer upload.sendTo(c)()
	}
	for rest := io.Reader(c); ; {
		var r replyOf[*Result]
		err := d.Decode(&r)
		if err == nil && r.Bytes > 0 && r.Result != nil {
			rest = io.MultiReader(d.Buffered(), rest)
			d, err = json.NewDecoder(rest), readAttachment(rest, r.Bytes, *r.Result)
		}
		switch {
		case err != nil:
			// The cause is not wrapped: its EPIPE must not look like that of standard output.
			return cmp.Or(ctx.Err(), fmt.Errorf("%w (%v); the command may have been carried out in part", ErrLostConnection, err))
		case r.Error != nil:
			return r.Error
		case r.Done:
			return nil
		case r.Progress != nil:
			t.observer.Progress(*r.Progress)
		case r.Note != "":
			t.observer.Notef("%s", r.Note)
		case r.Result != nil:
			if err := each(*r.Result); err != nil {
				return err
			}
		}
	}
}

// closeWrite closes the sending side, which cancels the operation.
func closeWrite(c net.Conn) {
	if u, ok := c.(*net.UnixConn); ok {
		_ = u.CloseWrite()
	}
}

// readAttachment reads the newline after a result, and its n raw bytes.
func readAttachment(r io.Reader, n uint32, result any) error {
	a, ok := result.(attached)
	if !ok || n >= math.MaxInt32 {
		return fmt.Errorf("a reply has %d unexpected bytes", n)
	}
	_, err := io.ReadFull(r, make([]byte, 1))
	if err == nil {
		_, err = io.ReadFull(r, a.Attach(int(n)))
	}
	return err
}
