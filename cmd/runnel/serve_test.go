package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// writeCertificate writes a self-signed certificate for loopback and its key to one file, and returns it as a root.
func writeCertificate(t *testing.T, file string) *x509.CertPool {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	c := &x509.Certificate{IPAddresses: []net.IP{{127, 0, 0, 1}}, NotAfter: time.Now().AddDate(1, 0, 0)}
	der := kit.Must(x509.CreateCertificate(rand.Reader, c, c, key.Public(), key))(t)
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: kit.Must(x509.MarshalPKCS8PrivateKey(key))(t)})
	kit.Check(t, os.WriteFile(file, append(keyPEM, certPEM...), 0o600))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certPEM)
	return roots
}

// A Kafka client with the password writes to the directory, other commands see that meanwhile, and Ctrl-C is no error.
func TestServe(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("no inspect socket on Windows")
	}
	f := newFixture(t, closed, nil)
	roots := writeCertificate(t, filepath.Join(f.tmp, "pem"))
	t.Setenv(passwordVariable, "secret")
	ctx, interrupt := context.WithCancel(t.Context())
	r, w := io.Pipe()
	status := make(chan int, 1)
	go func() {
		defer w.Close()
		status <- newApp(ctx, nil, w, t.Output()).execute(f.args(
			"serve $DIR --json --listen 127.0.0.1:0 --num-partitions 3 --tls-cert $TMP/pem --tls-key $TMP/pem --sasl-user app"))
	}()
	defer func() {
		interrupt()
		kit.Eq(t, "exit status", <-status, 0)
	}()
	var started struct{ Address string }
	kit.Check(t, json.NewDecoder(r).Decode(&started))

	client := func(login sasl.Mechanism) *kgo.Client {
		c := kit.Must(kgo.NewClient(kgo.SeedBrokers(started.Address), kgo.AllowAutoTopicCreation(),
			kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(login)))(t)
		t.Cleanup(c.Close)
		return c
	}
	for _, wrong := range []sasl.Mechanism{
		plain.Auth{User: "app", Pass: "guess"}.AsMechanism(), plain.Auth{User: "other", Pass: "secret"}.AsMechanism(),
		scram.Auth{User: "other", Pass: "secret"}.AsSha256Mechanism(),
	} {
		kit.ErrorOf(t, "with wrong credentials", client(wrong).Ping(ctx), kerr.SaslAuthenticationFailed)
	}
	kit.Check(t, client(scram.Auth{User: "app", Pass: "secret"}.AsSha512Mechanism()).Ping(ctx))
	right := client(plain.Auth{User: "app", Pass: "secret"}.AsMechanism())
	kit.Check(t, right.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte("tea")}).FirstErr())
	t.Setenv(passwordVariable, "")
	f.transcript("serve")
}

func TestServeWithMaxConnections(t *testing.T) {
	f := newFixture(t, closed, nil)
	ctx, interrupt := context.WithCancel(t.Context())
	r, w := io.Pipe()
	status := make(chan int, 1)
	go func() {
		defer w.Close()
		status <- newApp(ctx, nil, w, t.Output()).execute(f.args("serve $DIR --json --listen 127.0.0.1:0 --max-connections 2"))
	}()
	var started struct{ Address string }
	kit.Check(t, json.NewDecoder(r).Decode(&started))
	for i := range 3 {
		c := kit.Must(kgo.NewClient(kgo.SeedBrokers(started.Address)))(t)
		defer c.Close()
		kit.Eq(t, "connected", c.Ping(ctx) == nil, i < 2)
	}
	interrupt()
	kit.Eq(t, "exit status", <-status, 0)
}

// With the command of the Compose example, each port advertises its own address. The further ports obey the rules of --listen.
func TestServeUnderTwoNames(t *testing.T) {
	compose := kit.Must(os.ReadFile("../../examples/deploy/compose.yaml"))(t)
	line := string(regexp.MustCompile(`command: (.*\S)`).FindSubmatch(compose)[1])
	line = strings.NewReplacer("/data", "$DIR", " :9092", " 127.0.0.1:0", " :19092", " 127.0.0.1:0").Replace(line)
	f := newFixture(t, closed, nil)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	r, w := io.Pipe()
	status := make(chan int, 1)
	go func() {
		defer w.Close()
		status <- newApp(ctx, nil, w, t.Output()).execute(f.args(line + " --also-listen 127.0.0.1:0=[::1]:7 --json"))
	}()
	var started struct {
		Address string
		Also    []string `json:"also_addresses"`
	}
	kit.Check(t, json.NewDecoder(r).Decode(&started))

	addresses := append(started.Also, started.Address)
	var advertised []string
	for _, address := range addresses {
		c := kit.Must(kgo.NewClient(kgo.SeedBrokers(address)))(t)
		broker := kit.Must(kmsg.NewPtrMetadataRequest().RequestWith(ctx, c.SeedBrokers()[0]))(t).Brokers[0]
		c.Close()
		advertised = append(advertised, fmt.Sprint(broker.Host, " ", broker.Port))
	}
	kit.Eq(t, "advertised", advertised, []string{"runnel 19092", "::1 7", "localhost 9092"})
	interrupt()
	kit.Eq(t, "exit status", <-status, 0)

	for flag, want := range map[string]string{
		":0=runnel:19092":    "add --allow-remote",
		"127.0.0.1:0":        "then the host:port that clients are told",
		"127.0.0.1:0=runnel": "then the host:port that clients are told",
		"19092=runnel:19092": "--also-listen needs host:port",
	} {
		_, stderr, status := f.run("serve $DIR --listen 127.0.0.1:0 --also-listen "+flag, "")
		kit.Eq(t, "exit status", status, 2)
		kit.Contains(t, stderr, want)
	}
}
