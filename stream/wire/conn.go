package wire

import (
	"bufio"
	"bytes"
	"cmp"
	"container/list"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime/debug"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/internal/workers/keeper"
)

const (
	// readBuffer is a connection's own memory. Larger requests count against Options.RequestMemory.
	readBuffer = 16 << 10
	// watchDelay is how long a request waits before a second goroutine checks whether the client is still there.
	watchDelay = 50 * time.Millisecond
)

// conn is one client's connection. One goroutine reads, handles and answers its requests, one at a time. Only the
// answers that wait for a sync are left to the acker.
type conn struct {
	*Server
	ctx        context.Context    // ends when the connection is lost or the server closes
	groups     *group.Coordinator // its calls end with ctx
	clientID   string             // of the current request
	clientHost string             // in Kafka's form: "/127.0.0.1"
	host       string             // the address to advertise
	port       int32
	software   string // from ApiVersions, if it is franz-go or Runnel's client on top of it

	advertise  string // that of its listener; "": the address at which the connection has arrived
	checksUser bool   // see checkUser

	nc     net.Conn
	hangUp context.CancelFunc // ends ctx, which closes nc
	in     *bufio.Reader
	out    encoder // responses that are not yet written; empty while the acker has work

	frame    *[]byte       // holds the current request, if it is large
	request  requestReader // fills frame
	reserved int           // its share of decodeMemory
	copied   int           // its response's share of fetchMemory
	pause    time.Duration // see throttle

	unusedConn *list.Element // in Server.mu.unused; nil after settle
	auth       authState
	exchange   exchange // of the login that is under way
	authErr    error    // why the login has failed
	loginTimer *time.Timer
	watchTimer *time.Timer
	watchEnded chan struct{}

	acker      acker
	fetcher    fetcher
	holder     holder
	queueCalls *queueCalls // nil until the connection's first call to the keeper

	refused map[*broker.Partition]refusedBatch // see checkAfterRefusal and placeOf

	hasShareSessions bool // it has opened one, or taken one over

	witness         *witness.Conn // nil outside of tests
	interestAtStart int64         // of a test's interceptor, when the current request arrived
}

// serve runs a connection to its end.
func (c *conn) serve() {
	nc := c.nc // without TLS
	defer nc.Close()
	defer c.settle()
	defer c.witness.Close()
	defer c.endShareSessions()
	defer c.endQueueCalls()
	defer c.hangUp()
	defer context.AfterFunc(c.ctx, func() { _ = nc.Close() })()
	defer c.stopAcker()
	defer c.freeFrame()
	defer c.catchPanic()

	err := c.open()
	if c.loginTimer != nil {
		defer c.loginTimer.Stop()
	}
	for err == nil {
		err = c.serveRequest()
	}
	op, lost := errors.AsType[*net.OpError](err)
	if lost && op.Op == "remote error" { // an alert of TLS, as for a certificate that the client does not trust
		c.witness.Failed(err)
	}
	isIntended := err == io.EOF || errors.Is(err, intercept.ErrDisconnect)
	if c.ctx.Err() == nil && !isIntended && (!lost || errors.Is(err, os.ErrDeadlineExceeded)) {
		c.warn("closing Kafka connection", "remote", nc.RemoteAddr(), "error", *errorMessage(err))
		c.witness.Failed(err)
	}
	_ = c.flush() // earlier requests keep their answers
}

// catchPanic recovers from a panic, logs it and closes the connection. Each goroutine that works for a connection defers it.
func (c *conn) catchPanic() {
	if v := recover(); v != nil {
		c.log.Error("Kafka request panicked", "panic", v, "stack", string(debug.Stack()))
		c.hangUp()
	}
}

// open prepares the connection for its first request.
func (c *conn) open() error {
	if c.checksUser {
		if err := checkUser(c.nc); err != nil {
			return err
		}
	}
	var ok bool
	if c.host, c.port, ok = splitAddress(cmp.Or(c.advertise, fmt.Sprint(c.nc.LocalAddr()))); !ok {
		c.host, c.port, _ = splitAddress(memoryAddress)
	}
	remote, _, _ := splitAddress(fmt.Sprint(c.nc.RemoteAddr()))
	c.clientHost = "/" + remote
	if c.o.requiresLogin() {
		c.auth, c.loginTimer = needHandshake, time.AfterFunc(c.o.TransferTimeout, c.hangUp)
	}
	if c.o.TLS != nil {
		secure := tls.Server(c.nc, c.o.TLS)
		_ = secure.SetDeadline(time.Now().Add(c.o.TransferTimeout))
		if err := secure.Handshake(); err != nil {
			return err
		}
		c.nc = secure
	}
	c.in = bufio.NewReaderSize(c.nc, readBuffer)
	return nil
}

func (c *conn) serveRequest() error {
	frame, err := c.readFrame()
	if err == errCallRefused {
		return nil
	}
	if err != nil {
		return err
	}
	if c.auth == authenticated {
		c.settle()
	}
	if c.auth != needBareToken {
		err = c.dispatch(frame)
	} else {
		c.answerBareToken(frame)
	}
	if c.auth == authFailed {
		err = c.authErr
	}
	// The answers to requests that arrived together share a write.
	if err == nil && (!c.frameBuffered() || c.pause > 0 || len(c.out.buf) > readBuffer) {
		err = c.flush()
	}
	c.freeFrame()
	if err == nil && c.pause > 0 {
		c.waitOutThrottle(min(c.pause, c.o.IdleTimeout))
		c.pause = 0
	}
	return cmp.Or(err, c.ctx.Err())
}

// waitOutThrottle pauses a throttled connection for d. It returns early if the client hangs up without having sent anything more. If the
// client has sent more, the whole pause applies, since that may be a Produce that needs no answer.
func (c *conn) waitOutThrottle(d time.Duration) {
	end := time.Now().Add(d)
	c.readWithin(d)
	if _, err := c.in.Peek(1); err == nil {
		chans.Sleep(c.ctx, time.Until(end))
	}
}

func (c *conn) frameBuffered() bool {
	p, _ := c.in.Peek(c.in.Buffered())
	return len(p) >= 4 && binary.BigEndian.Uint32(p) <= uint32(len(p)-4)
}

func (c *conn) readWithin(d time.Duration) { _ = c.nc.SetReadDeadline(time.Now().Add(d)) }

// readFrame returns the next request without its size. The bytes are valid until freeFrame or watch.
func (c *conn) readFrame() ([]byte, error) {
	if c.in.Buffered() == 0 {
		c.readWithin(c.o.IdleTimeout)
		if _, err := c.in.Peek(1); err != nil {
			return nil, io.EOF // an end between requests is no fault
		}
	}
	if !c.frameBuffered() {
		c.readWithin(c.o.TransferTimeout)
	}
	p, err := c.in.Peek(4)
	if err != nil {
		return nil, err
	}
	size := int(int32(binary.BigEndian.Uint32(p)))
	switch {
	case size >= 0 && size <= c.o.MaxRequestBytes:
	case p[0] == 0x16 && p[1] == 3:
		return nil, errors.New("the client uses TLS, but wire.Options.TLS is not set")
	default:
		return nil, fmt.Errorf("request of %d bytes; wire.Options.MaxRequestBytes is %d", size, c.o.MaxRequestBytes)
	}
	if size > readBuffer-4 && c.auth != authenticated {
		return nil, fmt.Errorf("request of %d bytes before authentication", size)
	}
	// Memory is reserved only after the client has filled the read buffer, so that sending a large size alone costs the server
	// nothing.
	if p, err = c.in.Peek(min(4+size, readBuffer)); err != nil {
		return nil, err
	}
	_, _ = c.in.Discard(len(p))
	if p = p[4:]; len(p) < size {
		return c.readLarge(p, size)
	}
	return p, nil
}

// readLarge reads the rest of a request that begins with head.
func (c *conn) readLarge(head []byte, size int) ([]byte, error) {
	key := int16(binary.BigEndian.Uint16(head))
	isForKmsg := key != keyProduce && key != keeper.APIKey
	if isForKmsg && size > maxDecoded {
		return nil, fmt.Errorf("%s request of %d bytes; the limit is %d", kmsg.NameForKey(key), size, maxDecoded)
	}
	if err := c.reserveFrame(head, size); err != nil {
		return nil, err
	}
	c.frame = getBuffer(size)
	p := (*c.frame)[:size]
	if _, err := io.ReadFull(c.restOfRequest(), p[copy(p, head):]); err != nil || !isForKmsg {
		return p, err
	}
	c.watch() // the whole request has been read, so a hang-up shows
	defer c.unwatch()
	if err := c.reserve(&c.decodeMemory, size*decodedFactor); err != nil {
		return nil, err
	}
	c.reserved = size * decodedFactor
	return p, nil
}

func (c *conn) reserveFrame(head []byte, size int) error {
	if c.queueCalls != nil {
		return c.queueCalls.reserveRequest(head, size)
	}
	return c.reserve(&c.requestMemory, bufferSize(size))
}

// reserve takes n bytes of b. The wait does not count against the client's time to send.
func (c *conn) reserve(b *budget, n int) error {
	if b.tryAcquire(n) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.o.TransferTimeout)
	defer cancel()
	if b.acquire(ctx, n) != nil {
		return fmt.Errorf("no room for %d bytes in wire.Options.RequestMemory", n)
	}
	c.readWithin(c.o.TransferTimeout)
	return nil
}

func (c *conn) freeFrame() {
	c.fetchMemory.free(c.copied)
	c.copied = 0
	if c.frame != nil {
		memory := &c.requestMemory
		if c.holder.ownsFrame {
			memory = &c.holdMemory
			c.holder.ownsFrame = false
		}
		memory.free(len(*c.frame))
		c.decodeMemory.free(c.reserved)
		putBuffer(c.frame)
		c.frame, c.reserved = nil, 0
	}
}

// dispatch handles one request. An error closes the connection.
func (c *conn) dispatch(frame []byte) error {
	d := decoder{Src: frame}
	h := header{key: d.Int16(), version: d.Int16(), id: d.Int32()}
	c.clientID = d.text(c.clientID)
	if !d.Ok() {
		return errors.New("the request header is incomplete")
	}
	if err := c.handle(h, d.Src); err != nil {
		return fmt.Errorf("%s (key %d) version %d: %w", kmsg.NameForKey(h.key), h.key, h.version, err)
	}
	return nil
}

func (c *conn) handle(h header, body []byte) error {
	if !c.auth.permits(h.key) {
		return errors.New("the client has not authenticated")
	}
	c.witnessRole(h.key)
	if h.key == keeper.APIKey {
		return c.queueCall(h, body)
	}
	if c.queueCalls != nil {
		return errMixedRequests
	}
	if a := findAPI(h.key); a == nil || h.version < a.min || h.version > a.max {
		return c.handleUnsupported(h)
	}
	c.holder.isBarred = c.holder.isBarred || barsHolds[h.key]
	c.interestAtStart = c.interest(h.key)
	if c.interestAtStart != 0 {
		return c.intercept(h, body)
	}
	return c.handleServed(h, body)
}

func (c *conn) handleUnsupported(h header) error {
	if err := c.answerEarlierRequests(); err != nil {
		return err
	}
	resp := unsupportedResponse(h)
	if resp == nil {
		return errors.New("not supported")
	}
	c.out.response(h, resp)
	return nil
}

// handleServed handles a request of a kind and a version that the server supports.
func (c *conn) handleServed(h header, body []byte) error {
	if h.key == keyProduce {
		return c.produce(h, body)
	}
	if err := c.answerEarlierRequests(); err != nil {
		return err
	}
	if h.key == keyFetch {
		return c.fetch(h, body)
	}
	req := kmsg.RequestForKey(h.key)
	if err := decodeRequest(req, h.version, bytes.Clone(body)); err != nil {
		return err
	}
	if k := kmsg.Key(h.key); k == kmsg.JoinGroup || k == kmsg.SyncGroup || k == kmsg.ShareFetch {
		c.freeFrame() // the members or producers that this one waits for need memory too
	}
	resp := req.ResponseKind()
	c.watch()
	defer c.unwatch()
	apis[h.key].handle(c, req, resp)
	c.witnessRequest(req, resp)
	c.out.response(h, resp)
	return nil
}

// answerEarlierRequests returns when the responses to all requests so far have been written.
func (c *conn) answerEarlierRequests() error {
	c.acker.pending.Wait()
	return c.flush()
}

func (c *conn) flush() error { return c.write(&c.out) }

// write sends and empties e.
func (c *conn) write(e *encoder) error {
	defer e.reset()
	if len(e.buf) == 0 {
		return nil
	}
	if err := c.beginWrite(); err != nil {
		return err
	}
	if len(e.buf) > transferStep {
		return c.writeVector(&net.Buffers{e.buf})
	}
	_, err := c.nc.Write(e.buf)
	return err
}

// beginWrite sets the write deadline. It returns an error once ctx has ended, because the response may come from a handler that was
// interrupted.
func (c *conn) beginWrite() error {
	_ = c.nc.SetWriteDeadline(time.Now().Add(c.o.TransferTimeout))
	return c.ctx.Err()
}

// watch makes ctx end if the client hangs up while a request waits. The caller leaves c.in alone until unwatch.
func (c *conn) watch() {
	_ = c.nc.SetReadDeadline(time.Time{})
	if c.watchTimer != nil {
		c.watchTimer.Reset(watchDelay)
		return
	}
	c.watchEnded = make(chan struct{}, 1)
	c.watchTimer = time.AfterFunc(watchDelay, func() {
		if _, err := c.in.Peek(readBuffer); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			c.hangUp()
		}
		c.watchEnded <- struct{}{}
	})
}

func (c *conn) unwatch() {
	if c.watchTimer.Stop() {
		return
	}
	if c.nc.SetReadDeadline(time.Unix(1, 0)) != nil {
		c.hangUp()
	}
	<-c.watchEnded
}
