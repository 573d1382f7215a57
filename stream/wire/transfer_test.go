package wire

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
)

func TestTransfersOnASlowLink(t *testing.T) {
	const size = 1_000_000
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der := kit.Must(x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), key.Public(), key))(t)
	secure := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	for name, c := range map[string]struct {
		options Options
		kbit    int
		crosses bool
	}{
		"default":        {Options{}, 16, true},
		"TLS":            {Options{TLS: secure}, 16, true},
		"a trickle":      {Options{}, 6, false},
		"a set timeout":  {Options{TransferTimeout: 30 * time.Second}, 128, false},
		"a long timeout": {Options{TransferTimeout: time.Hour}, 6, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, rigConfig{Options: c.options})
			link := slowlink.New(r.s.Dial, slowlink.Config{Rate: 1000 * slowlink.Mbit, Buffer: 8 << 10})
			defer link.Close()
			crosses := func(request []byte, responseBytes int64) bool {
				nc := kit.Must(link.Dial(t.Context(), "tcp", r.s.Addr()))(t)
				defer nc.Close()
				if c.options.TLS != nil {
					nc = tls.Client(nc, &tls.Config{InsecureSkipVerify: true})
				}
				_, _ = nc.Write(request) // the read fails too
				_, err := io.CopyN(io.Discard, nc, responseBytes)
				return err == nil
			}
			produce := frameOf(r.produceRequest(sizedBatch(size), 0), 1)
			kit.Eq(t, name+": on a fast link", crosses(produce, 1), true)
			link.SetRate(c.kbit * slowlink.Kbit)
			kit.Eq(t, name+": the response crosses", crosses(frameOf(r.fetchRequest(0, 0), 1), size), c.crosses)
			kit.Eq(t, name+": the request crosses", crosses(produce, 1), c.crosses)
		})
	}
}

// A write that is interrupted goes on where it was, and ends 30 s after the last bytes. A pipe stands for the socket.
func TestInterruptedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, client := net.Pipe()
		c := &conn{Server: newServer(t, nil), nc: server}
		sent := make([]byte, 10*transferStep)
		_, _ = rand.Read(sent)
		ended := make(chan error)
		go func() { ended <- c.writeToSocket(&net.Buffers{sent[:5], sent[5:100_000], sent[100_000:]}) }()

		var got bytes.Buffer
		for range 5 {
			time.Sleep(20100 * time.Millisecond)
			_ = client.SetReadDeadline(time.Now().Add(time.Second))
			kit.Must(io.CopyN(&got, client, transferStep))(t)
		}
		kit.Eq(t, "the bytes are right", bytes.HasPrefix(sent, got.Bytes()), true)
		start := time.Now()
		kit.Contains(t, fmt.Sprint(<-ended), "timeout")
		kit.Eq(t, "silence", time.Since(start), 29500*time.Millisecond)
	})
}
