package wire

import (
	"errors"
	"math"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// wildcardListener claims to listen on all interfaces, and has no socket.
type wildcardListener struct{ closed bool }

func (*wildcardListener) Accept() (net.Conn, error) { return nil, net.ErrClosed }
func (*wildcardListener) Addr() net.Addr            { return &net.TCPAddr{IP: net.IPv4zero, Port: 9092} }
func (l *wildcardListener) Close() error            { l.closed = true; return nil }

// Serve refuses invalid options and an address beyond loopback, and closes the listener.
func TestServeRefuses(t *testing.T) {
	eng := newServer(t, nil).eng
	for _, o := range []*Options{
		nil, {AllowRemote: true, Advertise: "host"}, {AllowRemote: true, RequestMemory: 1},
		{AllowRemote: true, ConsumerSessionTimeout: 45},
	} {
		ln := new(wildcardListener)
		if _, err := Serve(eng, ln, o); !errors.Is(err, stream.ErrInvalidConfig) || !ln.closed {
			t.Errorf("%+v: error %v, closed %v", o, err, ln.closed)
		}
	}
	kit.Must(Serve(eng, new(wildcardListener), &Options{AllowRemote: true}))(t)
}

// Closing the engine ends connections at once, whatever they wait for (F1).
func TestEngineCloseEndsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{MaxConnections: 3})
		r.put(sizedBatch(200_000), 0)
		r.another().send(r.fetchRequest(0, 0)) // is never read
		poll := r.fetchRequest(0, 1)
		poll.MaxWaitMillis = math.MaxInt32
		r.another().send(poll)
		_, err := r.s.Dial(t.Context(), "", "")
		kit.Eq(t, "fourth connection refused", err != nil, true)
		time.Sleep(time.Second)
		start := time.Now()
		kit.Check(t, r.s.eng.Close())
		kit.Eq(t, "time", time.Since(start), 0)
		kit.Eq(t, "connections", r.connections(), 0)
		for _, dial := range []DialFunc{r.s.Dial, Dialer(r.s.eng)} {
			_, err = dial(t.Context(), "", "")
			kit.Eq(t, "closed", errors.Is(err, stream.ErrClosed), true)
		}
	})
}

// 10 000 broken connections leave no memory behind and do not flood the logger. Another client is served meanwhile.
func TestBrokenConnections(t *testing.T) {
	run := func(t *testing.T, tcp bool) {
		r, rng := newRig(t, rigConfig{tcp: tcp}), kit.Rand(t)
		r.put(sizedBatch(100_000), 0)
		poll := r.fetchRequest(0, 1)
		poll.MaxWaitMillis, poll.SessionEpoch = math.MaxInt32, newSession
		large := frameOf(r.produceRequest(sizedBatch(30_000), 2), 1)
		inputs := [][]byte{
			nil, {0, 0}, {0, 0, 0, 0}, {0xff, 0xff, 0xff, 0xff}, {6, 0, 0, 0, 0, 0}, []byte("GET / HTTP/1.1\r\n\r\n"),
			large[:20_000], frameOf(poll, 1), frameOf(r.fetchRequest(0, 0), 1), frameOf(r.produceRequest(nil, 2), 1),
		}
		round := func() {
			for range 250 {
				nc := r.dial()
				nc.Write(inputs[rng.IntN(len(inputs))])
				if socket, ok := nc.(*net.TCPConn); ok {
					socket.SetLinger(0) // frees the port at once
				}
				nc.Close()
			}
			// Connections are accepted in order. Once this one has an answer, none waits uncounted in the backlog.
			last := &rawClient{Conn: r.dial(), t: t}
			call[kmsg.Response](last, &kmsg.ApiVersionsRequest{})
			kit.Check(t, last.Close())
			kit.Eq(t, "batches", r.bases(r.fetched(r.fetchRequest(0, 0))[0]), []int64{0})
			for start := time.Now(); r.connections() > 1; <-time.After(watchDelay / 5) {
				if time.Since(start) > time.Minute {
					t.Fatalf("%d connections stay open", r.connections())
				}
			}
		}
		round()
		before := kit.LiveHeap()
		for range kit.Size(3, 40) {
			round()
		}
		grown := kit.LiveHeap() - before
		t.Logf("TCP %v: the heap grew by %d bytes", tcp, grown)
		kit.Check(t, r.s.Close())
		kit.Eq(t, "reserved bytes", r.s.requestMemory.used+r.s.decodeMemory.used+r.s.fetchMemory.used, 0)
		if n := r.logged.Count("WARN"); grown > 1<<20 || n > 100 {
			t.Fatalf("%d bytes more, %d warnings", grown, n)
		}
	}
	synctest.Test(t, func(t *testing.T) { run(t, false) })
	if kit.Long() {
		run(t, true)
	}
}

// wrappedListener has an address of its own type.
type wrappedListener struct {
	wildcardListener
	addr pipeAddr
}

func (l *wrappedListener) Addr() net.Addr { return l.addr }

// The loopback guard does not depend on the type of the listener's address.
func TestServeChecksWrappedListeners(t *testing.T) {
	eng := newServer(t, nil).eng
	for addr, refused := range map[pipeAddr]bool{":9092": true, "[::]:9092": true, "[::1]:9092": false, "localhost:1": false} {
		_, err := Serve(eng, &wrappedListener{addr: addr}, nil)
		kit.Eq(t, string(addr)+" refused", errors.Is(err, stream.ErrInvalidConfig), refused)
	}
}
