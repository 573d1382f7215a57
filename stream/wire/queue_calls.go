package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/workers/keeper"
)

// queueCalls serves a client that uses the server as its keeper. Each call has a goroutine, and one more writes the responses
// in the order in which the calls end.
type queueCalls struct {
	*conn
	responses  chan callResponse
	callee     keeper.Callee
	calls      sync.WaitGroup
	shownLife  time.Time
	hasRefused bool // a call of another version
}

type callResponse struct {
	id     int32
	status byte
	reply  []byte
	// These are free once the response is written.
	memory int // its call's share of callMemory
	copied int // its reply's share of fetchMemory
}

// maxUnwritten is how many responses can share a write.
const maxUnwritten = 256

var errMixedRequests = errors.New("the connection carries the calls of queues, and nothing else")

// queueCall handles a request with keeper.APIKey, which is Runnel's own and carries the calls to the keeper.
func (c *conn) queueCall(h header, body []byte) error {
	if len(body) == 0 {
		return errors.New("not supported")
	}
	if c.queueCalls == nil {
		c.acker.pending.Wait()
		if err := c.flush(); err != nil {
			return err
		}
		c.queueCalls = &queueCalls{conn: c, responses: make(chan callResponse, maxUnwritten)}
		c.running.Go(c.queueCalls.writeResponses)
	}

	q := c.queueCalls
	switch body[0] {
	case keeper.RequestCall:
		if err := keeper.CheckVersion(keeper.Version, h.version); err != nil {
			q.refuse(h.id, err)
		} else {
			q.start(h.id, body[1:])
		}
	case keeper.RequestCancel:
		q.callee.Cancel(int64(h.id))
	case keeper.RequestPing:
		q.responses <- q.pong(h.id)
	default:
		return errors.New("not supported")
	}
	return nil
}

// refuse answers a call of another version, and logs the first one of the connection.
func (q *queueCalls) refuse(id int32, err error) {
	if !q.hasRefused {
		q.hasRefused = true
		q.warn("refusing the calls of a queue's client", "client", q.clientID, "remote", q.clientHost, "error", err)
	}
	q.responses <- callResponse{id: id, status: keeper.ResponseReply, reply: keeper.Refusal(err)}
}

func (q *queueCalls) pong(id int32) callResponse {
	limit := binary.BigEndian.AppendUint32(nil, uint32(min(q.o.MaxRequestBytes, math.MaxInt32)))
	return callResponse{id: id, status: keeper.ResponseReply, reply: limit}
}

// showLife is called while a large request arrives. The client's pings wait behind it, so the server sends answers unasked. No call has
// the id 0.
func (q *queueCalls) showLife() {
	if time.Since(q.shownLife) < progressInterval {
		return
	}
	q.shownLife = time.Now()
	select {
	case q.responses <- q.pong(0):
	default: // the client has enough to read
	}
}

// start runs a call on a new goroutine. If memory is short, it answers that the server is busy. It never waits for memory, since
// the next requests on the connection may be renewals of leases.
func (q *queueCalls) start(id int32, request []byte) {
	// Calls that wait for a job may hold half of the budget for days, and the largest call must fit beside them.
	memory := min(keeper.Memory(len(request)), q.callMemory.size/6)
	if (keeper.MayWaitLong(request) && q.callMemory.scarce()) || q.callMemory.tryAcquire(memory) != nil {
		q.responses <- callResponse{id: id, status: keeper.ResponseBusy}
		return
	}
	request = bytes.Clone(request)
	from := keeper.Peer{ClientID: q.clientID, Host: q.clientHost}
	ctx, end := q.callee.Begin(q.ctx, int64(id))
	q.calls.Go(func() {
		response := callResponse{id: id, status: keeper.ResponseReply, memory: memory}
		defer func() { q.responses <- response }()
		defer end()
		defer q.catchPanic()

		var err error
		if response.reply, err = q.keeper.Serve(ctx, from, request); err != nil {
			q.warn("closing Kafka connection", "remote", q.clientHost, "error", err)
			q.hangUp()
		}
		q.reserveReply(&response)
	})
}

// reserveReply reserves memory for a reply that is larger than its call's share. If there is no room, it drops the reply, since the
// reply would occupy its memory while it waited. The client handles that like any lost reply.
func (q *queueCalls) reserveReply(r *callResponse) {
	switch {
	case len(r.reply) <= r.memory:
	case q.fetchMemory.tryAcquire(cap(r.reply)) == nil:
		r.copied = cap(r.reply)
	default:
		r.status = keeper.ResponseDropped
		r.reply = nil
	}
}

// errCallRefused says that a request has been skipped and answered.
var errCallRefused = errors.New("no room for the call")

// reserveRequest takes the memory for a large request that begins with head, or skips the request. Like start, it never waits.
func (q *queueCalls) reserveRequest(head []byte, size int) error {
	if q.requestMemory.tryAcquire(bufferSize(size)) == nil {
		return nil
	}
	id := int32(binary.BigEndian.Uint32(head[4:]))
	if _, err := io.CopyN(io.Discard, q.restOfRequest(), int64(size-len(head))); err != nil {
		return err
	}
	q.responses <- callResponse{id: id, status: keeper.ResponseBusy}
	return errCallRefused
}

// writeResponses writes the responses until their channel is closed. It keeps receiving them after a hang-up, to free their memory.
func (q *queueCalls) writeResponses() {
	var out encoder
	for r := range q.responses {
		out.int32(int32(4 + 1 + len(r.reply)))
		out.int32(r.id)
		out.buf = append(out.buf, r.status)
		if len(r.reply) > freeFetchBytes { // a copy would double its memory
			q.writeOrHangUp(&out)
			q.writeOrHangUp(&encoder{buf: r.reply})
		} else {
			out.buf = append(out.buf, r.reply...)
		}
		if len(q.responses) == 0 || len(out.buf) > readBuffer {
			q.writeOrHangUp(&out)
		}
		q.callMemory.free(r.memory)
		q.fetchMemory.free(r.copied)
	}
}

func (q *queueCalls) writeOrHangUp(e *encoder) {
	if q.write(e) != nil {
		q.hangUp()
	}
}

// endQueueCalls waits for the connection's running calls of queues, and then stops the goroutine that writes their responses. The
// connection's context must have ended, which cancels the calls.
func (c *conn) endQueueCalls() {
	if q := c.queueCalls; q != nil {
		q.calls.Wait()
		close(q.responses)
	}
}
