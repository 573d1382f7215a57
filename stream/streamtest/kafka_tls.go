package streamtest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream/wire"
)

// Certificate is a self-signed certificate for a test's broker. It is valid for localhost, 127.0.0.1 and ::1, also in virtual time.
type Certificate struct {
	// Config trusts the certificate, and no other. Pass it to a Go client.
	Config *tls.Config
	// File is the path of the certificate in PEM form, for a client that reads it from the disk (ssl.ca.location). The file is removed
	// when the test ends.
	File string

	server *tls.Config
}

// NewCertificate returns a certificate for WithTLS.
func NewCertificate(t testing.TB) *Certificate {
	t.Helper()
	c, err := newCertificate(filepath.Join(t.TempDir(), "ca.pem"))
	if err != nil {
		t.Fatalf("streamtest: make a certificate: %v", err)
	}
	return c
}

func newCertificate(file string) (*Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "streamtest"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
		// Virtual time begins in the year 2000, and a test may sleep for a long time.
		NotBefore: time.Unix(0, 0), NotAfter: time.Now().AddDate(100, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	return &Certificate{
		Config: &tls.Config{RootCAs: roots, ServerName: "localhost"},
		File:   file,
		server: &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}},
	}, os.WriteFile(file, text, 0o600)
}

// Dialer returns a function that connects by dial, such as KafkaBroker.Dial, and then speaks TLS. It is for a client that accepts either a
// dial function or a TLS configuration, as franz-go does.
func (c *Certificate) Dialer(dial wire.DialFunc) wire.DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, c.Config), nil
	}
}

// WithTLS makes the broker of Kafka or TortureService require TLS, with a certificate from NewCertificate. The broker asks for no
// certificate from the client. New, Run and Torture ignore it.
func WithTLS(certificate *Certificate) Option { return func(c *config) { c.certificate = certificate } }
