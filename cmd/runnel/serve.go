package main

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/tool/pages"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/wire"
)

func init() { register(serveCommand) }

// passwordVariable holds the SASL password. A flag would show it in the process list.
const passwordVariable = "RUNNEL_SASL_PASSWORD"

type serveFlags struct {
	wire            wire.Options
	listen          string
	alsoListen      []alsoListen
	cert, key, user string
	autoCreate      bool
	partitions      *int32
	page            pageFlags
	monitor         string
	remote          remoteFlags
	forward         forwardFlags
}

func serveCommand(a *app) *cobra.Command {
	f := serveFlags{partitions: new(int32(1))}
	c := dirCommand("serve", `Serve the directory to Kafka clients until interrupted

The directory is created if it is missing. Other runnel commands work on it meanwhile.
There are no ACLs: every client that is let in can read, write and delete everything.
On Linux, only your own user and root are let in, unless you pass --sasl-user or --allow-remote.

--monitor shows the names of topics, groups and queues to every client of its port: TLS and SASL do not apply there.
--allow-remote permits an address beyond loopback for --listen, --also-listen and --monitor.

A client connects to the address that the server advertises. In a container, the host and other containers need
different ones, so give each a port with --also-listen. TLS and SASL apply to all ports.

`+forwardHelp+`

With --remote, it stands by for as long as another instance writes to the copy, and refuses connections meanwhile.
Its ports must be free from the start. If your platform stops the old instance only when the new one is ready, give
each deploy a higher --remote-rank, such as its Unix time, or use --remote-auto-rank. With --remote-stay, the old
instance comes back within seconds if the new one crashes at its start.
--remote-lease is from 1s to 24h, and --remote-keep at least 1h.
Give all instances the address of their load balancer with --advertise. If that accepts and closes connections during a
takeover, franz-go needs its option AlwaysRetryEOF. Members of groups keep their partitions only through a handover.
A standby's directory cannot be read. A change to the writer's closed directory reaches the copy at the next start,
unless another instance has written there meanwhile.

Exit status: 0 after Ctrl-C, SIGTERM or a handover; 2 if its last changes did not reach the copy, or if another
instance has taken over without a handover.

`+storeHelp,
		"runnel serve ./data\n"+
			"runnel serve /data --allow-remote --listen :9092 --advertise localhost:9092 --also-listen :19092=runnel:19092\n"+
			"runnel serve ./data --forward kafka1:9092 --forward-topic readings\n"+
			"runnel serve ./data --remote s3://backups/shop --remote-name shop --remote-sync\n"+
			"runnel serve ./data --listen :9093 --allow-remote --tls-cert cert.pem --tls-key key.pem --sasl-user app",
		func(dir string) error { return a.serve(dir, f) })
	flags := c.Flags()
	flags.StringVar(&f.listen, "listen", "127.0.0.1:9092", "the `host:port` to listen on; port 0 picks a free one")
	nameFlag(c, &f.wire.Advertise, "advertise", "the `host:port` that clients are told (advertised.listeners)")
	flags.Func("also-listen", "listen on a further port, as `host:port=advertised:port`; can be repeated", f.addAlsoListen)
	flags.BoolVar(&f.wire.AllowRemote, "allow-remote", false, "permit an address beyond loopback, and other users of this machine")
	nameFlag(c, &f.cert, "tls-cert", "require TLS, with the certificate in this PEM `file`")
	nameFlag(c, &f.key, "tls-key", "the PEM `file` with the certificate's key")
	nameFlag(c, &f.user, "sasl-user", "require SASL PLAIN or SCRAM with this `name` and the password in $"+passwordVariable)
	flags.BoolVar(&f.autoCreate, "auto-create-topics", true, "create topics on first use")
	numberFlag(c, &f.partitions, "num-partitions", 1, "the `number` of partitions of such a topic (default 1)")
	flags.BoolVar(&f.wire.ClampReplication, "clamp-replication", false, "accept topics with any replication factor")
	flags.BoolVar(&f.wire.AckBeforeSync, "ack-before-sync", false, "answer acks=all without waiting for the disk")
	flags.Func("max-connections", "the `number` of connections that may be open (default 1024)", func(s string) error {
		n, err := parseNumber[int32](s, 1)
		f.wire.MaxConnections = int(n)
		return err
	})
	nameFlag(c, &f.page.listen, "web", "also serve the page for the browser on this loopback `host:port`")
	flags.BoolVar(&f.page.allowChanges, "web-allow-changes", false, "let that page run jobs now, cancel them and pause queues")
	f.page.addOriginFlag(c, "web-trusted-origin")
	nameFlag(c, &f.monitor, "monitor", "serve /livez, /readyz and /metrics on this `host:port`, without TLS or a password")
	f.remote.addFlags(c)
	f.forward.addFlags(c)
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		return errors.Join(f.remote.checkUsage(c), f.forward.checkUsage(c))
	}
	c.MarkFlagsRequiredTogether("tls-cert", "tls-key")
	return c
}

// alsoListen is one value of --also-listen.
type alsoListen struct{ address, advertised string }

func (f *serveFlags) addAlsoListen(value string) error {
	address, advertised, _ := strings.Cut(value, "=")
	if address == "" || advertised == "" || (&wire.Options{Advertise: advertised}).Validate() != nil {
		return errors.New("want the address to listen on, then =, then the host:port that clients are told, whose port is not 0, " +
			"as in :19092=runnel:19092")
	}
	f.alsoListen = append(f.alsoListen, alsoListen{address, advertised})
	return nil
}

// loadCredentials sets the options for TLS and SASL.
func (f *serveFlags) loadCredentials() error {
	if f.cert != "" {
		cert, err := tls.LoadX509KeyPair(f.cert, f.key)
		if err != nil {
			return fmt.Errorf("cannot load --tls-cert and --tls-key: %w", err)
		}
		f.wire.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
	}
	if f.user == "" {
		return nil
	}
	password := os.Getenv(passwordVariable)
	if password == "" {
		return errors.New("--sasl-user needs a password in the environment variable " + passwordVariable)
	}
	want := sha256.Sum256([]byte(f.user))
	f.wire.Password = func(user string) (string, bool) {
		got := sha256.Sum256([]byte(user))
		return password, subtle.ConstantTimeCompare(got[:], want[:]) == 1
	}
	return nil
}

// listenOn listens on an address, which must be of loopback unless allowRemote. flag names it in errors.
func listenOn(flag, address string, allowRemote bool) (net.Listener, error) {
	addr, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%s needs host:port: %w", flag, err)
	}
	if !addr.IP.IsLoopback() && !allowRemote {
		return nil, fmt.Errorf("other machines could reach %q; add --allow-remote if they should", address)
	}
	return net.Listen("tcp", addr.String())
}

// server is one run of the command serve.
type server struct {
	*app
	instance    stream.Instance
	flags       serveFlags
	kafka, page net.Listener   // nil while the port is closed
	alsoKafka   []net.Listener // one for each --also-listen, while kafka is open
	isListening atomic.Bool
}

// serve runs the command serve. It checks all that it can before it opens the engine, so that an instance with a mistake in its flags
// does not take over from a working instance.
func (a *app) serve(dir string, f serveFlags) error {
	if err := errors.Join(f.loadCredentials(), f.wire.Validate(), f.forward.load(), ops.CheckDir(dir, ops.Create)); err != nil {
		return err
	}
	s := &server{app: a, flags: f, instance: stream.Instance{Dir: dir}}
	s.instance.Options = stream.Options{WallClock: a.clock, Logger: a.logger()}
	if f.autoCreate {
		s.instance.Options.AutoCreate = &stream.TopicConfig{Partitions: int(*f.partitions)}
	}
	defer s.closePorts()
	if err := s.openPorts(); err != nil {
		return err
	}
	if f.remote.url != "" {
		if err := a.configureRemote(&s.instance.Options, f.remote); err != nil {
			return err
		}
		s.closePorts() // a port that accepts connections would attract a standby's load balancer, and keep clients waiting
	}
	if f.monitor != "" {
		ln, err := listenOn("--monitor", f.monitor, f.wire.AllowRemote)
		if err != nil {
			return err
		}
		stop := a.serveHTTP(ln, "--monitor", monitorHandler(s.ready, s.instance.Metrics))
		defer stop()
		a.out.Notef("health checks and metrics are at http://%s", ln.Addr())
	}
	return s.run()
}

// run serves until a signal. Without --remote-stay, it also ends when another instance has taken over.
func (s *server) run() error {
	ctx, leave := context.WithCancel(s.ctx)
	defer leave()
	var replaced *stream.Engine
	err := s.instance.Run(ctx, func(ctx context.Context, eng *stream.Engine) error {
		err := s.serveClients(ctx, eng)
		if err == nil && s.ctx.Err() == nil && !s.flags.remote.stays {
			replaced = eng
			leave()
		}
		return err
	})
	if replaced != nil {
		return s.reportTakeover(replaced, err)
	}
	return err
}

// openPorts listens on the ports for Kafka clients and for the page. It does nothing if they are already open.
func (s *server) openPorts() (err error) {
	if s.kafka != nil {
		return nil
	}
	if s.kafka, err = listenOn("--listen", s.flags.listen, s.flags.wire.AllowRemote); err != nil {
		return err
	}
	for _, also := range s.flags.alsoListen {
		ln, err := listenOn("--also-listen", also.address, s.flags.wire.AllowRemote)
		if err != nil {
			return err
		}
		s.alsoKafka = append(s.alsoKafka, ln)
	}
	switch page := s.flags.page; {
	case page.listen != "":
		s.page, err = listenForPage("--web", page.listen)
	case page.allowChanges:
		err = errors.New("--web-allow-changes needs --web")
	case len(page.trustedOrigins) > 0:
		err = errors.New("--web-trusted-origin needs --web")
	}
	return err
}

func (s *server) closePorts() {
	for _, ln := range append(s.alsoKafka, s.kafka, s.page) {
		if ln != nil {
			_ = ln.Close() // its server may have closed it
		}
	}
	s.kafka, s.page = nil, nil
	s.alsoKafka = nil
}

// ready returns nil once the instance is ready and clients can connect.
func (s *server) ready() error {
	if err := s.instance.Ready(); err != nil || s.isListening.Load() {
		return err
	}
	return errors.New("opening the ports")
}

// serveClients serves the inspect socket, Kafka clients and the page, and forwards, until ctx ends. The engine's Close then closes the
// socket and the server for Kafka clients.
func (s *server) serveClients(ctx context.Context, eng *stream.Engine) error {
	if err := s.createForwardedTopics(ctx, eng); err != nil {
		return err
	}
	if err := s.openPorts(); err != nil {
		return err
	}
	kafka, page := s.kafka, s.page
	alsoKafka := s.alsoKafka
	s.kafka, s.page = nil, nil // their servers close them
	s.alsoKafka = nil
	if page != nil {
		defer page.Close() // if there is no such server
	}
	options, advertised := s.flags.wire, map[net.Listener]string{}
	hidden.Of(&options).MoreListeners = advertised
	var alsoAddresses []string
	for i, ln := range alsoKafka {
		defer ln.Close() // the same
		advertised[ln] = s.flags.alsoListen[i].advertised
		alsoAddresses = append(alsoAddresses, ln.Addr().String())
	}
	if err := inspect.Serve(eng); err != nil {
		s.out.Notef("other commands can read only topics and records: %v", err)
	}
	_, err := wire.Serve(eng, kafka, &options)
	if errors.Is(err, stream.ErrClosed) { // another instance has taken over already
		return nil
	}
	if err != nil {
		return err
	}
	s.isListening.Store(true)
	defer s.isListening.Store(false)

	started := struct {
		Address       string   `json:"address"`
		AlsoAddresses []string `json:"also_addresses,omitempty"`
		URL           string   `json:"url,omitempty"`
	}{Address: kafka.Addr().String(), AlsoAddresses: alsoAddresses}
	text := "listening on " + strings.Join(append([]string{started.Address}, alsoAddresses...), " and ")
	if page != nil {
		address, stop := s.servePage(page, nameOf(s.instance.Dir), pages.UseClient(eng), s.flags.page)
		defer stop()
		started.URL = address
		text += "; the page is at " + address
	}
	if err := s.out.result(started, "%s", text); err != nil {
		return err
	}
	if err := s.forward(ctx, eng); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// noteWriter prints each write as a note.
type noteWriter struct{ out *output }

func (w noteWriter) Write(b []byte) (int, error) {
	w.out.Notef("%s", b)
	return len(b), nil
}
