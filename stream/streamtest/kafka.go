package streamtest

import (
	"context"
	"net"
	"sync/atomic"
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
//
// After k.Engine = Restart(t, k.Engine), PowerCut or LoseDisk, clients lose their connections, and Addr and Dial lead to
// the new engine.
//
// franz-go and kafka-go work in virtual time, and sarama does not. If a bubble stands still for 30 real seconds, as described at Run,
// the test binary ends with the cause. In a bubble of Run, only the test fails.
func Kafka(t testing.TB, opts ...Option) *KafkaBroker {
	t.Helper()
	if inVirtualTime() {
		ownBubbles.add(t) // first, so that its cleanup follows the engine's
	}
	eng := New(t, opts...)
	var ln net.Listener
	if !inVirtualTime() {
		var err error
		if ln, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Logf("cannot listen on loopback, so only Dial reaches the broker: %v", err)
		}
	}
	s := &kafkaServer{hasPort: ln != nil}
	s.serve(t, eng, ln)
	instanceOf(t, eng).machine.kafka = s
	return &KafkaBroker{Addr: s.current.Load().Addr(), Dial: s.dial, Engine: eng}
}

// kafkaServer serves a machine's current engine at one address.
type kafkaServer struct {
	hasPort bool
	current atomic.Pointer[wire.Server]
}

func (s *kafkaServer) serve(t testing.TB, eng *stream.Engine, ln net.Listener) {
	t.Helper()
	srv, err := wire.Serve(eng, ln, &wire.Options{ClampReplication: true})
	if err != nil {
		t.Fatalf("serve Kafka's protocol: %v", err)
	}
	s.current.Store(srv)
}

func (s *kafkaServer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	return s.current.Load().Dial(ctx, network, address)
}

// restart serves the successor of a stopped engine.
func (s *kafkaServer) restart(t testing.TB, eng *stream.Engine) {
	t.Helper()
	old := s.current.Load()
	_ = old.Close() // waits until the port is free
	var ln net.Listener
	if s.hasPort {
		var err error
		if ln, err = net.Listen("tcp", old.Addr()); err != nil {
			t.Fatalf("streamtest: listen again after the crash: %v", err)
		}
	}
	s.serve(t, eng, ln)
}
