package wire

import (
	"context"
	"encoding/binary"
	"io"
	"net"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// conn is one client's connection. Its requests are handled one at a time.
type conn struct {
	*Server
	ctx        context.Context // ends when the connection is lost or the server closes
	clientID   string          // of the current request
	clientHost string          // in Kafka's form: "/127.0.0.1"
	host       string          // the address to advertise
	port       int32
}

func (s *Server) serve(nc net.Conn) {
	defer nc.Close()
	defer context.AfterFunc(s.ctx, func() { nc.Close() })()
	c := &conn{Server: s, ctx: s.ctx, clientHost: "/127.0.0.1", host: "127.0.0.1", port: 1}
	for {
		var n uint32
		if binary.Read(nc, binary.BigEndian, &n) != nil || n > uint32(s.o.MaxRequestBytes) {
			return
		}
		r := kbin.Reader{Src: make([]byte, n)}
		if _, err := io.ReadFull(nc, r.Src); err != nil {
			return
		}
		key, version, id := r.Int16(), r.Int16(), r.Int32()
		if name := r.NullableString(); name != nil {
			c.clientID = *name
		}
		a := findAPI(key)
		if a == nil {
			return
		}
		req := kmsg.RequestForKey(key)
		req.SetVersion(version)
		out := kbin.AppendInt32(make([]byte, 4), id)
		if req.IsFlexible() {
			kmsg.SkipTags(&r)
			out = append(out, 0)
		}
		if req.ReadFrom(r.Src) != nil {
			return
		}
		resp := req.ResponseKind()
		a.handle(c, req, resp)
		out = resp.AppendTo(out)
		binary.BigEndian.PutUint32(out, uint32(len(out)-4))
		if _, err := nc.Write(out); err != nil {
			return
		}
	}
}
