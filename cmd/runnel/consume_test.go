package main

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Every start and end selects the same records on a closed directory and through the socket.
func TestConsume(t *testing.T) { transcripts(t, "consume", fillOrders) }

// Records behind damage are printed, the damage is named, and the exit status is 1.
func TestConsumeDamaged(t *testing.T) {
	f := newFixture(t, closed, fillGroups)
	segment := filepath.Join(f.dir, "topics", "orders-0", "00000000000000000000.log")
	b := kit.Must(os.ReadFile(segment))(t)
	kit.Check(t, os.WriteFile(segment, bytes.Replace(b, []byte("order 4"), []byte("order X"), 1), 0o600))
	f.mask(`\b(0x)?[0-9a-f]{8}\b`, "CRC")
	f.transcript("damaged")
}

// background starts a command. It returns its output by lines, and a function that presses Ctrl-C and returns the exit
// status.
func (f *fixture) background(line string, stdin io.Reader) (next func() string, interrupt func() int) {
	ctx, cancel := context.WithCancel(f.t.Context())
	r, w := io.Pipe()
	status := make(chan int, 1)
	go func() {
		defer w.Close()
		a := newApp(ctx, stdin, w, io.Discard)
		a.servers.options = f.servers
		status <- a.execute(f.args(line))
	}()
	lines := bufio.NewScanner(r)
	return func() string { lines.Scan(); return lines.Text() }, func() int {
		cancel()
		_, _ = io.Copy(io.Discard, r)
		return <-status
	}
}

// --follow prints each new record once it has committed, without waiting for more, until Ctrl-C.
func TestConsumeFollows(t *testing.T) {
	kit.Slow(t)
	for _, m := range []mode{beside, socket} {
		f := newFixture(t, m, fillOrders)
		p := kit.Must(f.engine.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "follower"}))(t)
		send := func(value string) stream.Txn {
			tx := kit.Must(p.Begin(t.Context()))(t)
			kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "orders", Key: []byte("k"), Value: []byte(value)}))(t)
			return tx
		}
		open := send("open at the start")
		next, interrupt := f.background("consume $DIR --topic orders --last 1 --follow", nil)
		kit.Eq(t, "old record", next(), "order 9")
		kit.Check(t, open.Commit(t.Context()))
		kit.Eq(t, "record that was held back", next(), "open at the start")
		kit.Check(t, send("aborted").Abort(t.Context()))
		kit.Check(t, send("new").Commit(t.Context()))
		kit.Eq(t, "new record", next(), "new")
		kit.Eq(t, "status", interrupt(), exitInterrupted)
	}
}
