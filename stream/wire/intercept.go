package wire

import (
	"bytes"
	"context"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/kafka"
)

// interest returns 0 unless a test intercepts the requests with this key; see intercept.Interceptor.
func (c *conn) interest(key int16) int64 {
	if interceptor := hidden.Of(&c.o).Interceptor; interceptor != nil {
		return interceptor.Interest(intercept.Kind(key))
	}
	return 0
}

// intercept gives a request that the server would serve to the interceptor.
func (c *conn) intercept(h header, body []byte) error {
	if err := c.answerEarlierRequests(); err != nil {
		return err
	}
	body = bytes.Clone(body) // the read buffer can move while the request waits
	req := kmsg.RequestForKey(h.key)
	if err := decodeRequest(req, h.version, body); err != nil {
		return err
	}
	return hidden.Of(&c.o).Interceptor.Intercept(intercept.NewExchange(&interceptedConn{c, h, body}, c.clientID, req))
}

// interceptedConn implements intercept.Conn for one request.
type interceptedConn struct {
	c    *conn
	h    header
	body []byte
}

func (x *interceptedConn) Context() context.Context { return x.c.ctx }
func (x *interceptedConn) HangUp()                  { x.c.hangUp() }
func (x *interceptedConn) Pass() error              { return x.c.handleServed(x.h, x.body) }
func (x *interceptedConn) Send(resp kmsg.Response)  { x.c.out.response(x.h, resp) }

// Serve runs the usual handler, with a buffer in place of the socket.
func (x *interceptedConn) Serve(req kmsg.Request) (kmsg.Response, error) {
	c := x.c
	captured := &capturingConn{Conn: c.nc}
	c.nc = captured
	defer func() { c.nc = captured.Conn }()

	e := encoder{flexible: req.IsFlexible()}
	e.noTags()
	if err := c.handleServed(x.h, req.AppendTo(e.buf)); err != nil {
		return nil, err
	}
	if err := c.answerEarlierRequests(); err != nil || len(captured.written) == 0 {
		return nil, err
	}

	resp := req.ResponseKind()
	e = encoder{}
	e.begin(x.h, resp.IsFlexible()) // to learn the length of the response's header
	return resp, resp.ReadFrom(captured.written[len(e.buf):])
}

func (x *interceptedConn) TopicName(id [16]byte) string {
	return x.c.topicName(topicRef{id: id, byID: true})
}

func (x *interceptedConn) FetchSession() (partitions []intercept.Fetched) {
	for _, p := range x.c.fetcher.parts {
		tp := kafka.TopicPartition{Topic: x.c.topicName(p.topic), Partition: p.number}
		partitions = append(partitions, intercept.Fetched{TopicPartition: tp, TopicID: p.topic.id})
	}
	return partitions
}

// capturingConn keeps what is written to it.
type capturingConn struct {
	net.Conn
	written []byte
}

func (c *capturingConn) Write(p []byte) (int, error) {
	c.written = append(c.written, p...)
	return len(p), nil
}
