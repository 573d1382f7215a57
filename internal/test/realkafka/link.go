package realkafka

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// hang is how long a broker may take for a response, in real time.
const hang = time.Minute

// link is a TCP connection to a broker, with one request at a time. A socket counts its deadline from now in real time,
// also in a synctest bubble.
type link struct {
	net.Conn
	in *bufio.Reader
}

func dialLink(address string) (*link, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	return &link{Conn: conn, in: bufio.NewReader(conn)}, nil
}

// request is one of Kafka's requests with its header.
type request struct {
	id       int32
	clientID string
	body     kmsg.Request
}

func (l *link) send(r request) error {
	_, err := l.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID(r.clientID)).AppendRequest(nil, r.body, r.id))
	return err
}

func (l *link) receive() (frame []byte, err error) {
	if err := l.SetReadDeadline(time.Now().Add(hang)); err != nil {
		return nil, err
	}
	return readFrame(l.in)
}

func (l *link) roundTrip(r request) (frame []byte, err error) {
	if err := l.send(r); err != nil {
		return nil, err
	}
	return l.receive()
}

// staysSilent waits for a short real time, and reports whether the broker has sent nothing.
func (l *link) staysSilent() bool {
	_ = l.SetReadDeadline(time.Now().Add(2 * time.Millisecond)) // a closed connection fails the read
	_, err := l.in.Peek(1)
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// await repeats a check in real time until it holds.
func (l *link) await(what string, holds func() (bool, error)) error {
	const tries = 30_000 // their pauses add up to a hang
	for range tries {
		if ok, err := holds(); ok || err != nil {
			return err
		}
		l.staysSilent()
	}
	return fmt.Errorf("still waiting until %s", what)
}

// exchange returns the response to a request, also as its frame.
func exchange[R kmsg.Response](l *link, r request) (response R, frame []byte, err error) {
	if frame, err = l.roundTrip(r); err != nil {
		return response, nil, err
	}
	response = r.body.ResponseKind().(R)
	in := kbin.Reader{Src: frame}
	in.Span(8) // the size and the correlation id
	if r.body.IsFlexible() {
		kmsg.SkipTags(&in)
	}
	return response, frame, response.ReadFrom(in.Src)
}

// ask is exchange for a request of this package, whose version Kafka 3.5 and all later releases must know.
func ask[R kmsg.Response](l *link, body kmsg.Request) (R, error) {
	response, _, err := exchange[R](l, request{body: body})
	return response, err
}

// readFrame returns a request or a response, with its size in front.
func readFrame(in io.Reader) ([]byte, error) {
	frame := make([]byte, 4)
	if _, err := io.ReadFull(in, frame); err != nil {
		return nil, err
	}
	frame = append(frame, make([]byte, binary.BigEndian.Uint32(frame))...)
	_, err := io.ReadFull(in, frame[4:])
	return frame, err
}

func parseRequest(frame []byte) (request, error) {
	in := kbin.Reader{Src: frame[4:]}
	key := in.Int16()
	r := request{body: kmsg.RequestForKey(key)}
	if r.body == nil {
		return r, fmt.Errorf("a request has the unknown key %d", key)
	}
	r.body.SetVersion(in.Int16())
	r.id = in.Int32()
	if name := in.NullableString(); name != nil {
		r.clientID = *name
	}
	if r.body.IsFlexible() {
		kmsg.SkipTags(&in)
	}
	return r, r.body.ReadFrom(in.Src)
}
