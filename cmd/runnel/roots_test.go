package main

import (
	"crypto/x509"
	"os"
	"os/exec"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The command has root certificates on a system without any. A process loads them once, so the test starts another.
func TestRootCertificatesFromScratch(t *testing.T) {
	if os.Getenv("SSL_CERT_FILE") == os.DevNull {
		roots := kit.Must(x509.SystemCertPool())(t)
		kit.Eq(t, "the pool is empty", roots.Equal(x509.NewCertPool()), false)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(cmd.Environ(), "SSL_CERT_FILE="+os.DevNull, "SSL_CERT_DIR="+t.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}
