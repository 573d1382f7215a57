package streamtest

import (
	"bytes"
	"net"
	"runtime/debug"
	"testing"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// KafkaBroker is an engine that Kafka clients can reach.
type KafkaBroker struct {
	// Addr is the bootstrap address: a free port on loopback. In a synctest bubble it works only together with Dial,
	// because a real socket would stop virtual time.
	Addr string
	// Dial connects in memory. Pass it to a client that accepts a dial function.
	Dial wire.DialFunc
	// Engine creates topics, and reads and writes the same records as the clients.
	Engine *stream.Engine
}

// Kafka returns an engine as New does, with Kafka's protocol in front of it. Both end with the test. Topics may ask for
// any replication factor. For other wire.Options, call wire.Serve on an engine from New.
func Kafka(t testing.TB, opts ...Option) *KafkaBroker {
	t.Helper()
	eng := New(t, opts...)
	var ln net.Listener
	if !forbidsSockets() {
		var err error
		if ln, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Logf("cannot listen on loopback, so only Dial reaches the broker: %v", err)
		}
	}
	srv, err := wire.Serve(eng, ln, &wire.Options{ClampReplication: true})
	if err != nil {
		t.Fatalf("serve Kafka's protocol: %v", err)
	}
	return &KafkaBroker{Addr: srv.Addr(), Dial: srv.Dial, Engine: eng}
}

// forbidsSockets reports whether the caller is in a synctest bubble. Only the head of its stack trace says so.
func forbidsSockets() bool {
	head, _, _ := bytes.Cut(debug.Stack(), []byte("\n"))
	return bytes.Contains(head, []byte("synctest"))
}
