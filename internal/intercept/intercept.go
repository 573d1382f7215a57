// Package intercept lets a test stand between a Kafka client and the server of stream/wire. An Interceptor gets each request that it
// wants as an Exchange, and decides whether and when the request takes effect, and whether the client gets the response.
//
// The interceptor runs on the goroutine of the request's connection. So while it waits, the later requests of that connection wait too,
// as they do behind a slow request on Kafka.
//
//	intercept.go   the exchange
//	request.go     what a request and a response say, without the types of the protocol
//	refusal.go     the response with which Kafka refuses a request
package intercept

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Interceptor gets the requests of a server. Its methods are called concurrently.
type Interceptor interface {
	// Interest returns 0 if the server should handle requests of this kind by itself. If the result for Fetch changes while a fetch
	// waits for records, that fetch gets none. So no record passes a fault that was set before the record was written.
	Interest(kind Kind) int64
	// Intercept handles one request. If it returns an error, the server closes the connection.
	Intercept(x *Exchange) error
}

// ErrDisconnect is the error with which an interceptor closes a connection on purpose. The server logs no warning for it.
var ErrDisconnect = errors.New("a test has closed the connection")

// Conn is the server's side of a connection, for the duration of one request.
type Conn interface {
	// Context ends when the server closes, or notices that the connection is lost.
	Context() context.Context
	// HangUp closes the connection. Any goroutine may call it.
	HangUp()
	// Pass handles the request as if there were no interceptor.
	Pass() error
	// Serve handles req in place of the request, and returns the response without sending it. A Produce with acks=0 has none.
	Serve(req kmsg.Request) (kmsg.Response, error)
	// Send sends the response to the request.
	Send(resp kmsg.Response)
	// TopicName returns the name of the topic with this id, or "".
	TopicName(id [16]byte) string
	// FetchSession returns the partitions that the connection fetches. A request in a session lists only those that have changed.
	FetchSession() []Fetched
}

// Fetched is a partition of a fetch session.
type Fetched struct {
	kafka.TopicPartition
	TopicID [16]byte
}

// Exchange is one request on its way to its response. The interceptor either calls Pass, or calls one of Serve and Refuse and then Send.
type Exchange struct {
	Request

	conn     Conn
	message  kmsg.Request
	response kmsg.Response // nil before Serve or Refuse, and for a Produce with acks=0
}

// NewExchange describes a request. The server has sent all earlier responses of the connection.
func NewExchange(conn Conn, clientID string, message kmsg.Request) *Exchange {
	return &Exchange{Request: describeRequest(conn, clientID, message), conn: conn, message: message}
}

// Context ends when the server closes, or notices that the connection is lost.
func (x *Exchange) Context() context.Context { return x.conn.Context() }

// HangUp closes the connection. Any goroutine may call it.
func (x *Exchange) HangUp() { x.conn.HangUp() }

// Body returns the request without its header, in the encoding of its version. The bytes belong to the caller.
func (x *Exchange) Body() []byte { return x.message.AppendTo(nil) }

// Pass lets the request take effect, and sends its response.
func (x *Exchange) Pass() error { return x.conn.Pass() }

// Serve lets the request take effect, and keeps its response for Send.
func (x *Exchange) Serve() (Answer, error) {
	var err error
	if x.response, err = x.conn.Serve(x.message); err != nil {
		return Answer{}, err
	}
	return describeResponse(x.conn, x.response), nil
}

// refusalDelay is the time that the refusal of a Produce, a Fetch or a Metadata takes. Some clients repeat those at once, and virtual time
// would then stand still. A delay of the others could stop it too, since franz-go holds a mutex during the requests of a group.
const refusalDelay = 10 * time.Millisecond

// Refuse makes the response that refuses the request with an error code, and keeps it for Send. If topic is not empty, the most common
// kinds of request refuse only that topic, and serve the others. The request has no effect, except for a Produce with a
// code that Kafka gives after it has stored the batch.
//
// For a Produce with acks=0 it returns ErrDisconnect, since Kafka tells such a producer of an error by closing the connection.
func (x *Exchange) Refuse(code Code, topic string) (err error) {
	isDelayed := x.Kind == Produce || x.Kind == Fetch || x.Kind == Metadata
	if isDelayed && !chans.Sleep(x.Context(), refusalDelay) {
		return x.Context().Err()
	}
	x.response, err = refuse(x.conn, x.message, code, topic)
	if err == nil && x.IsUnacknowledged {
		return ErrDisconnect
	}
	return err
}

// Send sends the response of Serve or Refuse.
func (x *Exchange) Send() {
	if x.response != nil {
		x.conn.Send(x.response)
	}
}
