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
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/runnelmq/runnel/internal/base/tick"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
)

const (
	// A call may wait for days, so only pings can tell a busy server from a dead one. A connection is given up after maxSilence,
	// which leaves time to renew a lease of the default length on a new connection.
	pingInterval = 5 * time.Second
	maxSilence   = 12 * time.Second

	maxUnsentCalls = 256
	callBuffer     = 64 << 10
)

// keeperConn is a connection to a Runnel that carries the calls to the keeper. It implements keeper.Carrier. It does not use
// franz-go, which sends only Kafka's requests and expects their responses in order. One goroutine writes, and one reads.
type keeperConn struct {
	*keeper.Caller
	frames   chan []byte // to write
	nc       net.Conn
	in       *bufio.Reader
	progress progressClock
	address  string
	clientID string
	// The handshake sets these.
	serverVersion   int16 // of the calls
	maxRequestBytes int
}

// frame encodes a request with keeper.APIKey, which is Runnel's own and not part of Kafka's protocol.
func (k *keeperConn) frame(id int32, kind byte, body []byte) []byte {
	frame := make([]byte, 4, 16+len(k.clientID)+len(body))
	frame = kbin.AppendInt16(frame, keeper.APIKey)
	frame = kbin.AppendInt16(frame, min(k.serverVersion, keeper.Version)) // a ping must be in the server's range
	frame = kbin.AppendInt32(frame, id)
	frame = kbin.AppendString(frame, k.clientID)
	frame = append(append(frame, kind), body...)
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
	return frame
}

// Read reads from the connection. It fails if the server sends nothing for maxSilence.
func (k *keeperConn) Read(p []byte) (int, error) {
	_ = k.nc.SetReadDeadline(time.Now().Add(maxSilence)) // a closed connection fails the read
	n, err := k.nc.Read(p)
	if n > 0 && k.progress.isDue() {
		k.NoteDelay()
	}
	return n, err
}

// readResponse reads one response, whose body has at least one byte. The buffer for a large response grows as the bytes arrive, so
// a false size cannot cause a large allocation.
func (k *keeperConn) readResponse() (id int32, body []byte, err error) {
	if k.in.Buffered() == 0 { // otherwise the responses follow each other without a pause
		k.progress = progressClock{}
	}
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
			k.Fail(err)
			return
		}
		reply, err := replyIn(body)
		k.Answer(id, reply, err)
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
		case <-k.Ctx.Done():
			return
		}
		_, err := out.Write(frame)
		if err == nil && len(k.frames) == 0 {
			err = out.Flush()
		}
		if err != nil {
			k.Fail(err)
		}
	}
}

func (k *keeperConn) SendCall(ctx context.Context, id int32, request []byte) error {
	if err := keeper.CheckVersion(k.serverVersion, keeper.Version); err != nil {
		return err
	}
	frame := k.frame(id, keeper.RequestCall, request)
	if len(frame)-4 > k.maxRequestBytes {
		return fmt.Errorf("%w: the call has %d bytes, and the server's MaxRequestBytes is %d", kafka.ErrRecordTooLarge,
			len(frame)-4, k.maxRequestBytes)
	}
	return k.send(ctx, frame)
}

func (k *keeperConn) SendCancel(id int32) {
	go k.send(k.Ctx, k.frame(id, keeper.RequestCancel, nil)) // the connection may be congested
}

func (k *keeperConn) send(ctx context.Context, frame []byte) error {
	select {
	case k.frames <- frame:
		return nil
	case <-k.Ctx.Done():
		return k.Lost()
	case <-ctx.Done():
		return kafka.ContextError(ctx)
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
