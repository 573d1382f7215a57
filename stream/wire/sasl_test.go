package wire

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func onlyAda(user, password string) bool { return user == "ada" && password == "secret" }

// Nothing is served before a valid token, in either form of the handshake.
func TestAuthentication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{Authenticate: onlyAda})
		kit.Eq(t, "silent client", r.awaitClose(), 30*time.Second)
		for _, p := range [][]byte{frameOf(r.produceRequest(sizedBatch(1), 0), 1), {0, 1, 0, 0}} {
			r = r.another()
			r.Write(p)
			kit.Eq(t, "request without a token", r.awaitClose(), 0)
		}
		for token, valid := range map[string]bool{
			"\x00ada\x00secret": true, "\x00ada\x00wrong": false, "bob\x00ada\x00secret": false, "ada": false,
		} {
			for version := range int16(2) {
				r = r.another()
				call[kmsg.Response](r.rawClient, &kmsg.SASLHandshakeRequest{Version: version, Mechanism: "PLAIN"})
				sent := time.Now()
				if version == 0 {
					r.Write(kbin.AppendBytes(nil, []byte(token)))
					io.CopyN(io.Discard, r, 4)
				} else {
					req := &kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(token)}
					kit.Eq(t, "let in", call[*kmsg.SASLAuthenticateResponse](r.rawClient, req).ErrorCode == 0, valid)
				}
				kit.Eq(t, "delayed", time.Since(sent) == 100*time.Millisecond, !valid)
				if valid {
					time.Sleep(time.Minute)
					r.put(sizedBatch(1), 0)
				} else {
					kit.Eq(t, "bad token", r.awaitClose(), 0)
				}
			}
		}
	})
}

// franz-go works over TLS and SASL, also after long polls. A client without TLS gets no answer.
func TestTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		cert := &x509.Certificate{DNSNames: []string{"broker"}, NotAfter: time.Now().Add(time.Hour)}
		der := kit.Must(x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key))(t)
		roots := x509.NewCertPool()
		roots.AddCert(kit.Must(x509.ParseCertificate(der))(t))
		r := newRig(t, rigConfig{
			Authenticate: onlyAda,
			TLS:          &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}})
		r.send(&kmsg.ApiVersionsRequest{})
		r.awaitClose()

		client := kit.Must(kgo.NewClient(
			kgo.ConsumeTopics("t"), kgo.SASL(plain.Auth{User: "ada", Pass: "secret"}.AsMechanism()),
			kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
				return tls.Client(r.dial(), &tls.Config{RootCAs: roots, ServerName: "broker"}), nil
			})))(t)
		defer client.Close()
		time.Sleep(time.Minute)
		kit.Check(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		kit.Eq(t, "records", client.PollFetches(t.Context()).NumRecords(), 1)
		kit.Eq(t, "warnings", r.logged.Count("WARN"), 1)
	})
}
