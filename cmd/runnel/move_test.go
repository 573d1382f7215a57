package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A move copies through the socket, and switches only when the program has stopped.
func TestMove(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	t.Setenv(passwordVariable, "")
	f, to := newFixture(t, socket, fillOrders), streamtest.Kafka(t)
	f.broker = to.Addr
	f.transcript("move.live")
	streamtest.Produce(t, f.engine, "orders", "late")
	kit.Check(t, f.engine.Admin().SetOffsets(t.Context(), "billing", stream.Offsets{{Topic: "orders"}: {Offset: 3}}))
	kit.Check(t, f.engine.Close())
	f.transcript("move")
	kit.Eq(t, "records", len(streamtest.ReadAll(t, to.Engine, "orders")), 11)
}

// The remedies for names that another service has work from the command line.
func TestMoveWithNamesThatClash(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	t.Setenv(passwordVariable, "")
	fill := func(session string) func(*testing.T, *stream.Engine) {
		return func(t *testing.T, e *stream.Engine) {
			for topic, key := range map[string]string{"_runnel_outbox": "runnel_outbox/" + session, "_runnel_cron": "sweep"} {
				kit.Check(t, e.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{Cleanup: stream.CleanupCompact}))
				streamtest.ProduceRecords(t, e, topic, stream.Record{Key: []byte(key), Value: []byte(session)})
			}
		}
	}
	f, to := newFixture(t, closed, fill("1")), streamtest.Kafka(t)
	fill("7")(t, to.Engine)
	f.broker = to.Addr
	const move = "move $DIR --to $BROKER --switch"
	kit.Contains(t, f.record(move, ""), "another name with --rename-outbox", "another job sweep", "[exit status")
	kit.Contains(t, f.record(move+" --rename-outbox shop", ""), "want old=new")
	kit.Contains(t, f.record("produce $DIR --topic _runnel_cron --json", `{"key":"sweep","value":null}`+"\n"), `"produced":1`)
	kit.Contains(t, f.record(move+" --rename-outbox runnel_outbox=shop", ""), "start the program on the cluster")
}

// A move says what a queue would lose, and switches only when that is accepted.
func TestMoveQueueLoss(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	t.Setenv(passwordVariable, "")
	k := kit.Must(kfake.NewCluster(kfake.NumBrokers(1)))(t)
	defer k.Close()
	f := newFixture(t, socket, fillHooks)
	f.broker = k.ListenAddrs()[0]
	f.transcript("move.queues.live")
	kit.Check(t, f.engine.Close())
	f.transcript("move.queues")
}

// The flags for TLS and SASL reach a broker that demands a client certificate and a password.
func TestMoveAuthenticates(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	f := newFixture(t, closed, nil)
	public, private, err := ed25519.GenerateKey(nil)
	kit.Check(t, err)
	self := &x509.Certificate{IPAddresses: []net.IP{{127, 0, 0, 1}}, NotAfter: time.Now().Add(time.Hour)}
	cert := kit.Must(x509.CreateCertificate(rand.Reader, self, self, public, private))(t)
	key := kit.Must(x509.MarshalPKCS8PrivateKey(private))(t)
	for name, text := range map[string][]byte{
		"cert":   pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		"key":    pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
		"secret": []byte("right\n"),
	} {
		kit.Check(t, os.WriteFile(filepath.Join(f.tmp, name), text, 0o600))
	}
	k := kit.Must(kfake.NewCluster(kfake.NumBrokers(1), kfake.EnableSASL(),
		kfake.Superuser("SCRAM-SHA-256", "u", "right"),
		kfake.TLS(&tls.Config{
			Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: private}},
			ClientAuth:   tls.RequireAnyClientCert,
		})))(t)
	defer k.Close()
	f.broker = k.ListenAddrs()[0]
	line := "move $DIR --to $BROKER --tls-cert $TMP/cert --tls-key $TMP/key " +
		"--sasl SCRAM-SHA-256 --sasl-user u --sasl-password-file $TMP/secret"
	if _, stderr, _ := f.run(line, ""); !strings.Contains(stderr, "certificate") {
		t.Errorf("with an untrusted broker: %q", stderr)
	}
	_, stderr, _ := f.run(line+" --tls-ca $TMP/cert", "")
	kit.Eq(t, "errors", stderr, "")
	_, stderr, _ = f.run(strings.Replace(line, "move $DIR --to", "queues --servers", 1)+" --tls-ca $TMP/cert", "")
	kit.Eq(t, "the same flags with --servers", stderr, "note: no queues\n")
}
