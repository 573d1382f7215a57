package torture_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/proxy"
)

// hang is the time after which a test counts as stuck.
const hang = time.Minute

// proxyFixture plays both the service and the target of a proxy. The proxy holds each request until the test has decided on it.
type proxyFixture struct {
	*testing.T
	*proxy.Proxy
	target  net.Listener
	crash   context.CancelFunc
	refuses atomic.Bool
	begun   chan chan proxy.End
	ended   chan exchangeEnd
}

type exchangeEnd struct {
	isAnswered bool
	digest     uint64
}

func listen(t *testing.T) net.Listener { return kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t) }

func newProxyFixture(t *testing.T) *proxyFixture {
	ctx, crash := context.WithCancel(t.Context())
	f := &proxyFixture{T: t, target: listen(t), crash: crash, begun: make(chan chan proxy.End, 10), ended: make(chan exchangeEnd, 10)}
	f.Proxy = proxy.Start(ctx, listen(t), f.target.Addr().String(), proxy.Hooks{
		Admit: func() bool { return !f.refuses.Load() },
		Begin: func() proxy.End {
			decision := make(chan proxy.End, 1)
			f.begun <- decision
			select {
			case end := <-decision:
				return end
			case <-ctx.Done():
				return f.end(true) // the proxy has to drop the request all the same
			}
		},
		Fail: func(err error) { t.Error(err) },
	})
	t.Cleanup(func() {
		f.Close()
		kit.Check(t, f.target.Close())
	})
	return f
}

func (f *proxyFixture) end(passes bool) proxy.End {
	return func(isAnswered bool, digest uint64) bool {
		f.ended <- exchangeEnd{isAnswered, digest}
		return passes
	}
}

func (f *proxyFixture) decide(end proxy.End) { kit.Receive(f, hang, "an exchange", f.begun) <- end }

func (f *proxyFixture) connect() (service, target net.Conn) {
	service = kit.Must(net.Dial("tcp", f.Addr()))(f)
	target = kit.Must(f.target.Accept())(f)
	for _, conn := range []net.Conn{service, target} {
		kit.Check(f, conn.SetDeadline(time.Now().Add(hang)))
		f.Cleanup(func() { _ = conn.Close() })
	}
	return service, target
}

func (f *proxyFixture) send(conn net.Conn, text string) { kit.Must(io.WriteString(conn, text))(f) }

func (f *proxyFixture) expect(conn net.Conn, text string) {
	f.Helper()
	got := make([]byte, len(text))
	kit.Must(io.ReadFull(conn, got))(f)
	kit.Eq(f, "bytes", string(got), text)
}

// expectEnd fails unless a connection ends without another byte.
func (f *proxyFixture) expectEnd(conn net.Conn) {
	f.Helper()
	rest, err := io.ReadAll(conn)
	kit.Eq(f, "the rest", string(rest), "")
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		f.Fatal("the connection is still open")
	}
}

func (f *proxyFixture) expectRefusal() {
	f.Helper()
	if conn, err := net.Dial("tcp", f.Addr()); err == nil { // the reset may come that early
		defer conn.Close()
		kit.Check(f, conn.SetDeadline(time.Now().Add(hang)))
		f.expectEnd(conn)
	}
}

// A greeting begins no exchange, nor does the second part of a request, and how a request is split does not change its digest.
func TestProxyTellsExchangesApart(t *testing.T) {
	f := newProxyFixture(t)
	service, target := f.connect()
	f.send(target, "hello")
	f.expect(service, "hello")
	exchange := func(parts ...string) exchangeEnd {
		for i, part := range parts {
			f.send(service, part)
			if i == 0 {
				f.decide(f.end(true))
			}
			f.expect(target, part)
		}
		for _, part := range []string{"o", "k"} {
			f.send(target, part)
			f.expect(service, part)
		}
		return <-f.ended
	}
	first := exchange("head", "tea")
	kit.Eq(t, "the same request", exchange("headtea"), exchangeEnd{true, first.digest})
	kit.Eq(t, "another has the same digest", exchange("head", "milk") == first, false)
	kit.Eq(t, "further calls", len(f.begun)+len(f.ended), 0)
}

func TestProxyAnswersAServiceThatHasFinishedSending(t *testing.T) {
	f := newProxyFixture(t)
	service, target := f.connect()
	f.send(service, "tea")
	kit.Check(t, service.(*net.TCPConn).CloseWrite())
	f.decide(f.end(true))
	f.expect(target, "tea")
	f.expectEnd(target)
	f.send(target, "ok")
	kit.Check(t, target.Close())
	kit.Eq(t, "answer", string(kit.Must(io.ReadAll(service))(t)), "ok")
}

func TestProxyCutsAndCloses(t *testing.T) {
	for name, act := range map[string]func(f *proxyFixture, target net.Conn){
		"before the request": func(f *proxyFixture, _ net.Conn) { f.decide(nil) },
		"before the answer": func(f *proxyFixture, target net.Conn) {
			f.decide(f.end(false))
			f.expect(target, "tea")
			f.send(target, "ok")
		},
		"a crash drops what is held": func(f *proxyFixture, _ net.Conn) {
			kit.Receive(f, hang, "an exchange", f.begun)
			f.crash()
			f.Wait()
			f.expectRefusal()
		},
		"a crash drops an answer that was to pass": func(f *proxyFixture, target net.Conn) {
			f.decide(func(bool, uint64) bool {
				f.crash()
				return true
			})
			f.expect(target, "tea")
			f.send(target, "ok")
		},
		"an outage": func(f *proxyFixture, target net.Conn) {
			f.decide(f.end(true))
			f.expect(target, "tea")
			f.refuses.Store(true)
			f.CutAll()
			f.expectRefusal()
			kit.Eq(f, "answered", kit.Receive(f, hang, "its end", f.ended).isAnswered, false)
			f.refuses.Store(false)
			f.connect()
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newProxyFixture(t)
			service, target := f.connect()
			f.send(service, "tea")
			act(f, target)
			f.expectEnd(service)
			f.expectEnd(target)
		})
	}
}

func TestProxyEndsAnExchangeWhenTheTargetCloses(t *testing.T) {
	f := newProxyFixture(t)
	service, target := f.connect()
	f.send(service, "bye")
	f.decide(f.end(true))
	f.expect(target, "bye")
	kit.Check(t, target.Close())
	kit.Eq(t, "answered", kit.Receive(t, hang, "its end", f.ended).isAnswered, false)
}

func TestProxyReportsATargetThatIsDown(t *testing.T) {
	failures := make(chan error, 1)
	hooks := proxy.Hooks{Admit: func() bool { return true }, Fail: func(err error) { failures <- err }}
	f := &proxyFixture{T: t, Proxy: proxy.Start(t.Context(), listen(t), "127.0.0.1:0", hooks)} // nothing can listen there
	t.Cleanup(f.Close)
	f.expectRefusal()
	kit.Contains(t, kit.Receive(t, hang, "the failure", failures).Error(), "cannot connect")
}
