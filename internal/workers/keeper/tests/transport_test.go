package keeper_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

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

// otherRelease makes its server seem to have other versions of the calls.
type otherRelease struct {
	net.Conn
	oldest, newest int16
}

func versionEntry(oldest, newest int16) []byte {
	return kbin.AppendInt16(kbin.AppendInt16(kbin.AppendInt16(nil, keeper.APIKey), oldest), newest)
}

func (c otherRelease) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if i := bytes.Index(p[:n], versionEntry(keeper.OldestVersion, keeper.NewestVersion)); i >= 0 {
		copy(p[i:], versionEntry(c.oldest, c.newest))
	}
	return n, err
}

// A worker speaks its own version with a server that has more, and is refused by name if they share none.
func TestServerOfAnotherRelease(t *testing.T) {
	onSite(t, func(s *site) {
		serving := func(oldest, newest int16) cluster.Options {
			return cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
				nc, err := s.server.Load().Dial(ctx, network, address)
				return otherRelease{nc, oldest, newest}, err
			}}
		}
		kit.Check(s, s.workWith(serving(keeper.OldestVersion-1, keeper.NewestVersion+1)))
		for _, only := range []int16{keeper.OldestVersion - 1, keeper.NewestVersion + 1} {
			kit.Is(s, s.workWith(serving(only, only)), stream.ErrUnsupported)
			s.wantRefusal(serving(only, only), "the server has the versions")
		}
	})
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
