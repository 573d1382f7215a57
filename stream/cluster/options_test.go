package cluster_test

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Connect refuses bad options, and names the cause if no seed answers. Later an outage is a retriable timeout.
func TestConnectErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := cluster.Options{Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errBoom }}
		for _, seeds := range [][]string{nil, {""}, {"host:port"}, {"a:1,b:1"}, {" a:1"}, {"SSL://a:1"}} {
			_, err := cluster.Connect(t.Context(), seeds, &o)
			kit.ErrorOf(t, "seeds", err, stream.ErrInvalidConfig)
		}
		_, err := cluster.Connect(t.Context(), []string{"host:1"}, &o)
		kit.ErrorOf(t, "no broker", err, errBoom)
		o.Dial = func(context.Context, string, string) (net.Conn, error) { return nil, (*net.OpError)(nil) }
		_, err = cluster.Connect(t.Context(), []string{"host:1"}, &o)
		kit.Contains(t, err.Error(), "a nil *net.OpError")
		o.RequestTimeout = -1
		_, err = cluster.Connect(t.Context(), []string{"host:1"}, &o)
		kit.ErrorOf(t, "options", err, stream.ErrInvalidConfig)

		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial, RequestTimeout: time.Second})
		b.LoseRequest(t, streamtest.Match{Kind: "CreateTopics"})
		kit.ErrorOf(t, "a change", c.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}), stream.ErrOutcomeUnknown)
		kit.Check(t, b.Engine.Close())
		_, err = c.Admin().Topics(t.Context())
		kit.ErrorOf(t, "outage", err, stream.ErrTimeout)
	})
}

// TLS verifies the broker, and each mechanism accepts only the right password.
func TestTLSAndPasswords(t *testing.T) {
	kit.Slow(t)
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{DNSNames: []string{"broker"}, NotAfter: time.Now()}
	der := kit.Must(x509.CreateCertificate(strings.NewReader(strings.Repeat("x", 99)),
		template, template, key.Public(), key))(t)
	trusting := &tls.Config{ServerName: "broker", RootCAs: x509.NewCertPool()}
	trusting.RootCAs.AddCert(kit.Must(x509.ParseCertificate(der))(t))
	server := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	for name, mechanism := range map[string]func(user, password string) cluster.SASL{
		"PLAIN": cluster.Plain, "SCRAM-SHA-256": cluster.ScramSHA256, "SCRAM-SHA-512": cluster.ScramSHA512,
	} {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			o := cluster.Options{Dial: dial, TLS: trusting, SASL: mechanism("user", "right")}
			create(t, connect(t, k.ListenAddrs(), o), "t", 1)
			o.SASL = mechanism("user", "wrong")
			_, err := cluster.Connect(t.Context(), k.ListenAddrs(), &o)
			kit.Eq(t, "refused", err != nil, true)
			o.TLS = &tls.Config{RootCAs: trusting.RootCAs}
			_, err = cluster.Connect(t.Context(), k.ListenAddrs()[:1], &o)
			if _, ok := errors.AsType[x509.HostnameError](err); !ok {
				t.Errorf("another host's certificate: %v", err)
			}
		}, kfake.TLS(server), kfake.EnableSASL(), kfake.Superuser(name, "user", "right"))
	}
}

// OAuthBearer sends the token, and a refusal is ErrAccessDenied.
func TestOAuthBearer(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		k.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := req.ResponseKind()
			auth, ok := req.(*kmsg.SASLAuthenticateRequest)
			if ok && !strings.Contains(string(auth.SASLAuthBytes), "auth=Bearer right") {
				resp.(*kmsg.SASLAuthenticateResponse).ErrorCode = kerr.SaslAuthenticationFailed.Code
			}
			return resp, nil, ok || req.Key() == int16(kmsg.SASLHandshake)
		})
		with := func(token string) cluster.Options {
			sasl := cluster.OAuthBearer(func(context.Context) (string, error) { return token, nil })
			return cluster.Options{Dial: dial, SASL: sasl}
		}
		create(t, connect(t, k.ListenAddrs(), with("right")), "t", 1)
		_, err := cluster.Connect(t.Context(), k.ListenAddrs(), new(with("wrong")))
		kit.ErrorOf(t, "a wrong token", err, cluster.ErrAccessDenied)
		panics := cluster.OAuthBearer(func(context.Context) (string, error) { panic(errBoom) })
		_, err = cluster.Connect(t.Context(), k.ListenAddrs(), &cluster.Options{Dial: dial, SASL: panics})
		kit.Eq(t, "a panic is reported", strings.Contains(err.Error(), errBoom.Error()), true)
		broken := cluster.OAuthBearer(func(context.Context) (string, error) { return "", (*net.OpError)(nil) })
		_, err = cluster.Connect(t.Context(), k.ListenAddrs(), &cluster.Options{Dial: dial, SASL: broken})
		kit.Contains(t, err.Error(), "a nil *net.OpError")
	})
}

// ClientID, TopicDefaults and ReplicationFactor reach the broker.
func TestOptions(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		o := cluster.Options{Dial: dial, ClientID: "shop", TopicDefaults: map[string]string{"min.insync.replicas": "2"}}
		c := connect(t, k.ListenAddrs(), o)
		create(t, c, "t", 1)
		kit.Eq(t, "settings", kit.Must(c.Admin().Topics(t.Context()))(t)[0].Config, o.TopicDefaults)
		newConsumer(t, c, memberConfig())
		kit.Eq(t, "client id", kit.Must(c.Admin().Groups(t.Context()))(t)[0].Members[0].ClientID, "shop")
		o.ReplicationFactor = 4
		err := connect(t, k.ListenAddrs(), o).Admin().CreateTopic(t.Context(), "u", stream.TopicConfig{})
		kit.ErrorOf(t, "more replicas than brokers", err, stream.ErrInvalidConfig)
	})
}

// Connect says so if a listener uses no TLS or no SASL.
func TestSecurityOnAPlainListener(t *testing.T) {
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) {
		_, err := cluster.Connect(t.Context(), kafka.Addrs, &cluster.Options{SASL: cluster.Plain("user", "right")})
		kit.ErrorOf(t, "SASL", err, stream.ErrInvalidConfig)
		_, err = cluster.Connect(t.Context(), kafka.Addrs, &cluster.Options{TLS: &tls.Config{}})
		kit.Eq(t, err.Error(), strings.Contains(err.Error(), "listener uses TLS"), true)
	})
}

// A server at its limit of connections hangs up, as one that wants TLS does. Connect names both causes.
func TestConnectToAFullServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hangsUp := func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go func() {
				defer server.Close()
				_, _ = server.Read(make([]byte, 1024))
			}()
			return client, nil
		}
		_, err := cluster.Connect(t.Context(), []string{"host:1"}, &cluster.Options{Dial: hangsUp})
		kit.Contains(t, fmt.Sprint(err), "TLS", "limit of connections")
	})
}
