package wire

import (
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// newServer returns a server without a port, on a new engine in memory. Both end with the test.
func newServer(t testing.TB, o *Options) *Server {
	t.Helper()
	eng := kit.Must(stream.OpenMemory(&stream.Options{Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}))(t)
	t.Cleanup(func() { kit.Check(t, eng.Close()) })
	return kit.Must(Serve(eng, nil, o))(t)
}

// rawClient sends requests as they are, with the client id "test".
type rawClient struct {
	net.Conn
	t              testing.TB
	sent, received int32 // correlation ids
}

func connect(t testing.TB, s *Server) *rawClient {
	t.Helper()
	return &rawClient{Conn: kit.Must(s.Dial(t.Context(), "tcp", s.Addr()))(t), t: t}
}

func frameOf(req kmsg.Request, id int32) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("test")).AppendRequest(nil, req, id)
}

// send writes req in the version that it has.
func (c *rawClient) send(req kmsg.Request) {
	c.t.Helper()
	c.sent++
	kit.Must(c.Write(frameOf(req, c.sent)))(c.t)
}

// receive reads the next response, which must be that to req.
func (c *rawClient) receive(req kmsg.Request) kmsg.Response {
	c.t.Helper()
	var head struct{ Size, ID int32 }
	kit.Check(c.t, binary.Read(c, binary.BigEndian, &head))
	c.received++
	kit.Eq(c.t, "correlation id", head.ID, c.received)
	body := make([]byte, head.Size-4)
	kit.Must(io.ReadFull(c, body))(c.t)
	resp := req.ResponseKind()
	if resp.IsFlexible() && resp.Key() != kmsg.ApiVersions.Int16() {
		body = body[1:]
	}
	kit.Check(c.t, resp.ReadFrom(body))
	return resp
}

// call sends req and returns its response: call[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{Version: 9}).
func call[R kmsg.Response](c *rawClient, req kmsg.Request) R {
	c.t.Helper()
	c.send(req)
	return c.receive(req).(R)
}
