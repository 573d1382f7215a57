package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/keeper"
	"github.com/runnelmq/runnel/internal/tick"
)

const (
	// A call may wait for days, so only pings tell a busy server from a dead one. The silence after which a connection is given
	// up leaves time to renew a default lease on another.
	pingInterval = 5 * time.Second
	maxSilence   = 12 * time.Second

	maxUnsentCalls = 256
	callBuffer     = 64 << 10
)

// keeperConn is a connection to a Runnel on which many calls of queues run at a time. franz-go sends only Kafka's requests,
// and waits for their responses in order. One goroutine writes, and one reads.
type keeperConn struct {
	nc       net.Conn
	in       *bufio.Reader
	address  string
	clientID string
	// The handshake sets these.
	version         int16
	maxRequestBytes int

	ctx    context.Context // its cause is why the connection has ended
	fail   context.CancelCauseFunc
	frames chan []byte // to write
	mu     struct {
		sync.Mutex
		lastID  int32
		waiting map[int32]chan []byte
	}
}

// frame returns a private request.
func (k *keeperConn) frame(id int32, kind byte, body []byte) []byte {
	frame := make([]byte, 4, 16+len(k.clientID)+len(body))
	frame = kbin.AppendInt16(frame, keeper.APIKey)
	frame = kbin.AppendInt16(frame, k.version)
	frame = kbin.AppendInt32(frame, id)
	frame = kbin.AppendString(frame, k.clientID)
	frame = append(append(frame, kind), body...)
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
	return frame
}

// Read gives the server maxSilence for its next bytes.
func (k *keeperConn) Read(p []byte) (int, error) {
	_ = k.nc.SetReadDeadline(time.Now().Add(maxSilence)) // a closed connection fails the read
	return k.nc.Read(p)
}

// readResponse returns a body of at least one byte. A size alone takes little memory: the bytes have to follow.
func (k *keeperConn) readResponse() (id int32, body []byte, err error) {
	var head [8]byte
	if _, err := io.ReadFull(k.in, head[:]); err != nil {
		return 0, nil, err
	}
	size := int64(int32(binary.BigEndian.Uint32(head[:]))) - 4
	id = int32(binary.BigEndian.Uint32(head[4:]))
	switch {
	case size < 1:
		return 0, nil, errors.New("the response is empty")
	case size <= callBuffer:
		body = make([]byte, size)
		_, err = io.ReadFull(k.in, body)
		return id, body, err
	}
	var large bytes.Buffer
	_, err = io.CopyN(&large, k.in, size)
	return id, large.Bytes(), err
}

func (k *keeperConn) readResponses() {
	for {
		id, body, err := k.readResponse()
		if err != nil {
			k.fail(err)
			return
		}
		if waiting := k.forget(id); waiting != nil {
			waiting <- body
		}
	}
}

func (k *keeperConn) writeFrames() {
	out := bufio.NewWriterSize(k.nc, callBuffer)
	pings := tick.Every(pingInterval)
	defer pings.Stop()
	for {
		var frame []byte
		select {
		case frame = <-k.frames:
		case <-pings.C:
			frame = k.frame(0, keeper.RequestPing, nil)
		case <-k.ctx.Done():
			return
		}
		_, err := out.Write(frame)
		if err == nil && len(k.frames) == 0 {
			err = out.Flush()
		}
		if err != nil {
			k.fail(err)
		}
	}
}

// expect returns a free correlation id, and where its response will arrive. Pings have the id 0.
func (k *keeperConn) expect() (id int32, response chan []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.lastID++
	for k.mu.lastID == 0 || k.mu.waiting[k.mu.lastID] != nil {
		k.mu.lastID++
	}
	response = make(chan []byte, 1)
	k.mu.waiting[k.mu.lastID] = response
	return k.mu.lastID, response
}

func (k *keeperConn) forget(id int32) chan []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	waiting := k.mu.waiting[id]
	delete(k.mu.waiting, id)
	return waiting
}

// lost returns the error of a call on a connection that has ended.
func (k *keeperConn) lost() error {
	cause := context.Cause(k.ctx)
	if cause == kafka.ErrClosed {
		return cause
	}
	return fmt.Errorf("%w: %v", keeper.ErrAway, cause)
}

// call is keeper.Transport.Call.
func (k *keeperConn) call(ctx context.Context, request []byte) ([]byte, error) {
	id, response := k.expect()
	defer k.forget(id)
	frame := k.frame(id, keeper.RequestCall, request)
	if len(frame)-4 > k.maxRequestBytes {
		return nil, fmt.Errorf("%w: the call has %d bytes, and the server's MaxRequestBytes is %d", kafka.ErrRecordTooLarge,
			len(frame)-4, k.maxRequestBytes)
	}
	select {
	case k.frames <- frame:
	case <-k.ctx.Done():
		return nil, k.lost()
	case <-ctx.Done():
		return nil, kafka.ContextError(ctx)
	}

	select {
	case body := <-response:
		return replyIn(body)
	case <-k.ctx.Done():
		return nil, kafka.OutcomeUnknown(k.lost())
	case <-ctx.Done():
		go k.cancel(id) // the connection may be congested
		return nil, kafka.OutcomeUnknown(kafka.ContextError(ctx))
	}
}

var errServerBusy = fmt.Errorf("%w: the server has no room in its RequestMemory", keeper.ErrAway)

func replyIn(response []byte) ([]byte, error) {
	switch response[0] {
	case keeper.ResponseReply:
		return response[1:], nil
	case keeper.ResponseBusy:
		return nil, errServerBusy
	}
	return nil, kafka.OutcomeUnknown(errServerBusy)
}

func (k *keeperConn) cancel(id int32) {
	select {
	case k.frames <- k.frame(id, keeper.RequestCancel, nil):
	case <-k.ctx.Done():
	}
}
