package wire

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const otherUser = 65534

// portRig is a server on a port of loopback.
type portRig struct {
	*testing.T
	listener net.Listener
	engine   *stream.Engine
	log      kit.Log
}

func newPortRig(t *testing.T, address string) *portRig {
	ln, err := net.Listen("tcp", address)
	if err != nil {
		t.Skip(err) // the machine may lack IPv6
	}
	t.Cleanup(func() { _ = ln.Close() })
	r := &portRig{T: t, listener: ln}
	r.engine = kit.Must(stream.OpenMemory(&stream.Options{Logger: r.log.Logger()}))(t)
	t.Cleanup(func() { kit.Check(t, r.engine.Close()) })
	return r
}

// dialAs connects with a socket that belongs to a user, as if a process of that user had opened it.
func (r *portRig) dialAs(uid int) *net.TCPConn {
	if uid != os.Geteuid() && (os.Geteuid() != 0 || !showsUsers(r.listener)) {
		r.Skip("needs root, and a kernel that shows the users of sockets")
	}
	dialer := net.Dialer{Control: func(_, _ string, socket syscall.RawConn) error {
		var err error
		return errors.Join(socket.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), uid, -1) }), err)
	}}
	nc := kit.Must(dialer.DialContext(r.Context(), "tcp", r.listener.Addr().String()))(r)
	r.Cleanup(func() { _ = nc.Close() })
	return nc.(*net.TCPConn)
}

func isAnswered(nc io.ReadWriter) bool {
	_, _ = nc.Write(frameOf(kmsg.NewPtrApiVersionsRequest(), 1)) // if it fails, so does the read
	_, err := nc.Read(make([]byte, 1))
	return err == nil
}

// Without a login or AllowRemote, a port admits only the server's user and root.
func TestPortAdmitsOnlyItsUser(t *testing.T) {
	for name, test := range map[string]struct {
		address    string
		options    *Options
		user       int
		isAdmitted bool
	}{
		"own user":           {"127.0.0.1:0", nil, os.Geteuid(), true},
		"own user, IPv6":     {"[::1]:0", nil, os.Geteuid(), true},
		"another user":       {"127.0.0.1:0", nil, otherUser, false},
		"another user, IPv6": {"[::1]:0", nil, otherUser, false},
		"AllowRemote":        {"127.0.0.1:0", &Options{AllowRemote: true}, otherUser, true},
		"a login":            {"127.0.0.1:0", &Options{Authenticate: func(_, _ string) bool { return true }}, otherUser, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newPortRig(t, test.address)
			kit.Must(Serve(r.engine, r.listener, test.options))(t)
			kit.Eq(t, "answered", isAnswered(r.dialAs(test.user)), test.isAdmitted)
			kit.Check(t, r.engine.Close())
			kit.Eq(t, "refusals in "+r.log.String(), r.log.Count("user 65534") == 1 && r.log.Count("--allow-remote") == 1, !test.isAdmitted)
		})
	}
}

// Java connects to an address of IPv4 with a socket of IPv6.
func TestPortKnowsTheUserOfADualStackSocket(t *testing.T) {
	r := newPortRig(t, "127.0.0.1:0")
	kit.Must(Serve(r.engine, r.listener, nil))(t)
	fd, err := syscall.Socket(syscall.AF_INET6, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Skip(err)
	}
	socket := os.NewFile(uintptr(fd), "socket")
	defer socket.Close()
	to := r.listener.Addr().(*net.TCPAddr).AddrPort()
	if err := syscall.Connect(fd, &syscall.SockaddrInet6{Addr: to.Addr().As16(), Port: int(to.Port())}); err != syscall.EINTR {
		kit.Check(t, err)
	}
	kit.Eq(t, "answered", isAnswered(socket), true)
}

// The kernel shows a closed socket as root's, or not at all. The requests that it has sent must not run. The server says
// that it has dropped them.
func TestPortIgnoresAClientThatHasGone(t *testing.T) {
	for name, linger := range map[string]int{"closed": -1, "reset": 0} {
		t.Run(name, func(t *testing.T) {
			r := newPortRig(t, "127.0.0.1:0")
			create := kmsg.NewPtrCreateTopicsRequest()
			create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: 1, ReplicationFactor: 1}}
			nc := r.dialAs(otherUser)
			kit.Must(nc.Write(frameOf(create, 1)))(t)
			kit.Check(t, errors.Join(nc.SetLinger(linger), nc.Close()))

			s := kit.Must(Serve(r.engine, r.listener, nil))(t)
			later := r.dialAs(0)
			kit.Eq(t, "a later client is answered", isAnswered(later), true)
			kit.Await(t, time.Minute, "the first connection has ended", func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.mu.conns == 1
			})
			kit.Eq(t, "topics", len(kit.Must(r.engine.Admin().Topics(t.Context()))(t)), 0)
			kit.Check(t, r.engine.Close())
			if name == "closed" { // a reset discards the request
				kit.Contains(t, r.log.String(), "its requests are dropped")
			} else {
				kit.Eq(t, "warnings in "+r.log.String(), r.log.Count("WARN"), 0)
			}
		})
	}
}
