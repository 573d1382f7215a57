package streamtest

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/base/hidden"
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

	hooks *hooks
}

// Kafka returns an engine as New does, with Kafka's protocol in front of it. Both end with the test. Topics may ask for
// any replication factor. For other wire.Options, call wire.Serve on an engine from New.
//
// A client may log in by SASL PLAIN with any credentials, by OAUTHBEARER with any token, or not at all. One that uses SCRAM needs
// WithUser, and one that uses TLS needs WithTLS.
//
// If the test fails, its output says what the broker has seen that may explain it, such as a request for a topic that does not exist.
//
// After k.Engine = Restart(t, k.Engine), PowerCut or LoseDisk, clients lose their connections, and Addr and Dial lead to
// the new engine. To keep the broker down for a while, call k.Engine.Close first.
//
// franz-go and kafka-go work in virtual time, and sarama does not. If a bubble stands still for 30 real seconds, as described at Run,
// the test binary ends with the cause. In a bubble of Run, only the test fails.
func Kafka(t testing.TB, opts ...Option) *KafkaBroker {
	t.Helper()
	if inVirtualTime() {
		ownBubbles.add(t) // first, so that its cleanup runs after the engine's
	}
	eng := New(t, opts...)
	var ln net.Listener
	if !inVirtualTime() {
		var err error
		if ln, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Logf("cannot listen on loopback, so only Dial reaches the broker: %v", err)
		}
	}
	s := &kafkaServer{hasPort: ln != nil, options: newConfig(opts).wireOptions()}
	hooks := new(hooks)
	hidden.Of(s.options).Interceptor = hooks
	s.options.AllowRemote = true // the service under test may run as another user, as in a container
	s.serve(t, eng, ln)
	m := instanceOf(t, eng).machine
	m.kafka = s
	t.Cleanup(func() { m.explainFailure(t) })
	return &KafkaBroker{Addr: s.current.Load().Addr(), Dial: s.dial, Engine: eng, hooks: hooks}
}

// WithUser gives the broker of Kafka or TortureService a user, and can be repeated. Each client must then log in as one of them, by
// SASL PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512. New, Run and Torture ignore it.
func WithUser(name, password string) Option {
	return func(c *config) {
		if c.passwords == nil {
			c.passwords = map[string]string{}
		}
		c.passwords[name] = password
	}
}

var errNoUsers = errors.New("with SCRAM the broker has to know the password: pass streamtest.WithUser to streamtest.Kafka")

// wireOptions returns the options of a test's broker.
func (c config) wireOptions() *wire.Options {
	o := &wire.Options{ClampReplication: true}
	if c.certificate != nil {
		o.TLS = c.certificate.server
	}
	if len(c.passwords) == 0 {
		inside := hidden.Of(o)
		inside.AcceptsAnyLogin, inside.SCRAMRefusal = true, errNoUsers
		return o
	}
	o.Password = func(user string) (string, bool) {
		password, ok := c.passwords[user]
		return password, ok
	}
	return o
}

// kafkaServer serves a machine's current engine at one address.
type kafkaServer struct {
	hasPort bool
	options *wire.Options
	current atomic.Pointer[wire.Server]

	isExplained atomic.Bool // a failure has told what the broker has seen
}

func (s *kafkaServer) serve(t testing.TB, eng *stream.Engine, ln net.Listener) {
	t.Helper()
	srv, err := wire.Serve(eng, ln, s.options)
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
