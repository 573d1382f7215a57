package keeper_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// workWith connects with these options. If that succeeds, it enqueues a job, and finishes it across a restart of the server.
func (s *site) workWith(o cluster.Options) (err error) {
	ctx, in := s.Context(), &instance{site: s}
	o.FullQueues = true
	if o.Dial == nil {
		o.Dial = in.dial
	}
	if in.Client, err = cluster.Connect(ctx, []string{"runnel"}, &o); err != nil {
		return err
	}
	defer in.Close()
	q := in.queue(stream.QueueConfig{})
	p := kit.Must(in.NewProducer(ctx, stream.ProducerConfig{}))(s)
	kit.Must(in.jobs().Enqueue(ctx, p, jobRecord("a", "")))(s)
	d := kit.Must(q.Receive(ctx, 1))(s)[0]
	s.stop()
	s.start()
	kit.Check(s, d.Finish(ctx, nil))
	s.wantJob("a", stream.JobFinished, 1)
	return nil
}

func (s *site) wantRefusal(o cluster.Options, cause string) {
	s.Helper()
	if err := s.workWith(o); err == nil || !strings.Contains(err.Error(), cause) {
		s.Errorf("got %v, want an error with %q", err, cause)
	}
}

// A worker needs the server's TLS and its password, and each mistake gives an error that names the cause.
func TestTLSAndPassword(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{DNSNames: []string{"runnel"}, NotAfter: time.Now()} // virtual time begins in 2000
	der := kit.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	trusting := &tls.Config{RootCAs: x509.NewCertPool()}
	trusting.RootCAs.AddCert(kit.Must(x509.ParseCertificate(der))(t))
	options := wire.Options{
		TLS:          &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}},
		Authenticate: func(user, password string) bool { return user == "ann" && password == "right" },
	}
	(&site{options: options}).run(t, func(s *site) {
		right := cluster.Plain("ann", "right")
		kit.Check(s, s.workWith(cluster.Options{TLS: trusting, SASL: right}))
		kit.Is(s, s.workWith(cluster.Options{TLS: trusting, SASL: cluster.Plain("ann", "wrong")}), cluster.ErrAccessDenied)
		kit.Is(s, s.workWith(cluster.Options{TLS: trusting, SASL: cluster.ScramSHA256("ann", "right")}), cluster.ErrAccessDenied)
		s.wantRefusal(cluster.Options{TLS: trusting}, "SASL")
		s.wantRefusal(cluster.Options{SASL: right}, "TLS")
		s.wantRefusal(cluster.Options{TLS: &tls.Config{RootCAs: x509.NewCertPool()}, SASL: right}, "unknown authority")
	})
}

// versions makes the two ends of a connection see other versions than they have, from the next connection on.
type versions struct {
	server, client atomic.Int32 // 0: the real one
	frames         atomic.Int64 // that the client has sent with a call
	log            kit.Log      // of the client
}

type disguisedConn struct {
	net.Conn
	server, client int16
	frames         *atomic.Int64
}

func afterKey(numbers ...int16) []byte {
	entry := kbin.AppendInt16(nil, keeper.APIKey)
	for _, n := range numbers {
		entry = kbin.AppendInt16(entry, n)
	}
	return entry
}

func (c disguisedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	copy(p, bytes.ReplaceAll(p[:n], afterKey(1, keeper.Version), afterKey(1, c.server)))
	return n, err
}

func (c disguisedConn) Write(p []byte) (int, error) {
	c.frames.Add(int64(bytes.Count(p, append([]byte("disguised"), keeper.RequestCall))))
	return c.Conn.Write(bytes.ReplaceAll(p, afterKey(keeper.Version), afterKey(c.client)))
}

func (v *versions) connect(s *site) *instance {
	in := &instance{site: s}
	o := &cluster.Options{FullQueues: true, ClientID: "disguised", Logger: v.log.Logger()}
	o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := in.dial(ctx, network, address)
		server := cmp.Or(int16(v.server.Load()), keeper.Version)
		return disguisedConn{nc, server, cmp.Or(int16(v.client.Load()), keeper.Version), &v.frames}, err
	}
	in.Client = kit.Must(cluster.Connect(s.Context(), []string{"runnel"}, o))(s)
	s.Cleanup(func() { _ = in.Close() })
	return in
}

// deployServer restarts the server, with a pause that the workers log.
func (v *versions) deployServer(s *site, version int16) {
	s.stop()
	time.Sleep(time.Second)
	v.server.Store(int32(version))
	s.start()
	time.Sleep(time.Second)
}

const warnRefused = "takes no job until"

// A worker that comes before its server starts, sends no call, and creates its queue once the server has its version.
func TestWorkerWaitsForItsServer(t *testing.T) {
	for version, remedy := range map[int16]string{keeper.Version - 1: "upgrade the server", keeper.Version + 1: "upgrade the caller"} {
		onSite(t, func(s *site) {
			var v versions
			v.server.Store(int32(version))
			in := v.connect(s)
			attempts := in.run(stream.QueueConfig{})
			p := kit.Must(in.NewProducer(s.Context(), stream.ProducerConfig{}))(s)
			kit.Must(p.ProduceSync(s.Context(), jobRecord("a", "")))(s)

			text := fmt.Sprintf("keeper speaks version %d of Runnel's protocol, and the caller version %d; %s", version, keeper.Version, remedy)
			_, err := in.jobs().Get(s.Context(), "a")
			kit.Says(s, err, stream.ErrTimeout, text)
			kit.Eq(s, "the error is final", errors.Is(err, stream.ErrUnsupported), false)
			began := time.Now()
			_, err = in.jobs().Get(backend.OnlyLooking(s.Context()), "a")
			kit.Says(s, err, keeper.ErrAway, text)
			kit.Eq(s, "the wait of a tool", time.Since(began), 0)

			time.Sleep(10 * time.Minute)
			kit.Eq(s, "calls sent", v.frames.Load(), 0)
			kit.Eq(s, "logged lines", v.log.Count("\n"), 1)
			kit.Contains(s, v.log.String(), warnRefused, text)

			v.deployServer(s, keeper.Version)
			kit.Eq(s, "job", next(s, attempts).ID, "a")
			kit.Eq(s, "calls are counted", v.frames.Load() > 0, true)
		})
	}
}

// A client of version 1 sends its calls to any server. It gets an error at which it retries, and the call has no effect.
func TestServerRefusesOtherVersions(t *testing.T) {
	onSite(t, func(s *site) {
		s.connect().queue(stream.QueueConfig{})
		s.enqueue("a", "")
		for _, version := range []int16{keeper.Version - 1, keeper.Version + 1} {
			var v versions
			v.client.Store(int32(version))
			_, err := v.connect(s).jobs().Cancel(s.Context(), stream.JobFilter{ID: "a"})
			kit.Says(s, err, stream.ErrTimeout, fmt.Sprintf("version %d of Runnel's protocol, and the caller version %d", keeper.Version, version))
			kit.Eq(s, "it has retried", v.frames.Load() > 1, true)
			s.wantJob("a", stream.JobReady, 0)
		}
	})
}

// A handler that fails while its instance is refused has not used its last attempt, even if its lease outlasts the refusal.
func TestRefusalCostsNoLastAttempt(t *testing.T) {
	for _, lease := range []time.Duration{30 * time.Second, time.Hour} {
		onSite(t, func(s *site) {
			var v versions
			attempts := v.connect(s).run(stream.QueueConfig{MaxAttempts: 1, Lease: lease})
			s.enqueue("a", "")
			running := next(s, attempts)
			v.deployServer(s, keeper.Version+1)
			running.result <- errors.New("a call to the queue has failed")
			time.Sleep(time.Minute)
			kit.Eq(s, "the refusal is logged after the outage", v.log.Count(warnRefused), 1)

			v.deployServer(s, keeper.Version)
			next(s, attempts).result <- nil
			s.wantJob("a", stream.JobFinished, 1)
		})
	}
}

// A refused worker stops without waiting for the keeper, and fails only if the outcome of a job is lost.
func TestRefusedWorkerClosesAtOnce(t *testing.T) {
	for _, hasOutcome := range []bool{false, true} {
		onSite(t, func(s *site) {
			var v versions
			q := v.connect(s).queue(stream.QueueConfig{})
			proceed := make(chan struct{})
			go q.Run(s.Context(), func(context.Context, *stream.Delivery) error {
				<-proceed
				return nil
			})
			if hasOutcome {
				s.enqueue("a", "")
			}
			time.Sleep(time.Second)
			v.deployServer(s, keeper.Version+1)
			close(proceed)

			began := time.Now()
			err := q.Close(s.Context())
			kit.Eq(s, "it is quick", time.Since(began) <= time.Second, true)
			if hasOutcome {
				kit.Says(s, err, stream.ErrOutcomeUnknown, "upgrade the caller")
			} else {
				kit.Check(s, err)
			}
		})
	}
}

// With a standby among its addresses, an instance can start while neither server listens.
func TestConnectWaitsForATakeover(t *testing.T) {
	onSite(t, func(s *site) {
		in := &instance{site: s}
		connect := func(seeds ...string) (err error) {
			in.Client, err = cluster.Connect(s.Context(), seeds, &cluster.Options{Dial: in.dial, FullQueues: true})
			return err
		}
		in.isCutOff.Store(true)
		began := time.Now()
		kit.Is(s, connect("server"), keeper.ErrAway)
		kit.Eq(s, "wait for one address", time.Since(began), 0)
		kit.Is(s, connect("server", "standby"), keeper.ErrAway)
		kit.Eq(s, "wait for two", time.Since(began), 30*time.Second)

		time.AfterFunc(20*time.Second, in.reconnect)
		kit.Check(s, connect("server", "standby"))
		defer in.Close()
		s.enqueue("a", "")
		kit.Eq(s, "job", next(s, in.run(stream.QueueConfig{})).ID, "a")
	})
}
