package wire

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Options configures a Server. The zero value is valid. Topics are created on first use if the engine has
// stream.Options.AutoCreate and the client allows it.
type Options struct {
	// Advertise is the "host:port" that clients are told to connect to (advertised.listeners). Default: the address at
	// which the client's connection arrived.
	Advertise string
	// AllowRemote permits a TCP listener on an address other than loopback. There are no ACLs: every client that is let
	// in can read, write and delete everything.
	AllowRemote bool
	// TLS, if set, is required of every connection.
	TLS *tls.Config
	// Authenticate, if set, requires SASL PLAIN of every connection, and reports whether to let it in. It is called
	// concurrently. Without TLS the password travels in the clear.
	Authenticate func(user, password string) bool

	// AckBeforeSync answers acks=all once the batch is written, as a single Kafka broker does. The batch then survives
	// a crash of the process, but not a power cut. Default: acks=all waits for the sync.
	AckBeforeSync bool
	// ClampReplication accepts new topics with any replication factor, and gives them one replica. Default: a factor
	// above 1 gets INVALID_REPLICATION_FACTOR.
	ClampReplication bool
	// InitialRebalanceDelay is how long an empty classic group waits for more members after the first has joined
	// (group.initial.rebalance.delay.ms). Default: no wait.
	InitialRebalanceDelay time.Duration
	// ConsumerSessionTimeout removes a KIP-848 member that sends no heartbeat (group.consumer.session.timeout.ms). Such
	// a client cannot choose its own. It is also the default of share groups (group.share.session.timeout.ms).
	// Default: 45 seconds; from 100 ms to 30 minutes.
	ConsumerSessionTimeout time.Duration

	// MaxRequestBytes limits a request (socket.request.max.bytes), and the records of one batch after decompression.
	// Default: 100 MiB; at most 1 GiB.
	MaxRequestBytes int
	// RequestMemory limits the bytes of all large requests in progress (queued.max.request.bytes). Further ones wait.
	// Decoded requests, records that are copied for fetches, and the calls of cluster.Options.FullQueues each get as much again.
	// Default: 256 MiB, or MaxRequestBytes if that is more.
	RequestMemory int
	// MaxConnections limits the open connections (max.connections). A further one replaces one that has sent no
	// request, or has not authenticated, in its first second. Otherwise it is closed at once. Default: 1024.
	MaxConnections int
	// IdleTimeout closes a connection without requests (connections.max.idle.ms). Default: 10 minutes.
	IdleTimeout time.Duration
	// TransferTimeout closes a connection that takes longer to send one request, to receive one response, or to
	// authenticate. Default: 30 seconds.
	TransferTimeout time.Duration

	// ProduceRate and FetchRate limit the bytes per second of each client id (producer_byte_rate, consumer_byte_rate).
	// Default: no limit.
	ProduceRate, FetchRate int64
}

// withDefaults validates o, which may be nil, and returns a copy with the defaults filled in.
func (o *Options) withDefaults() (Options, error) {
	d := *cmp.Or(o, &Options{})
	d.ConsumerSessionTimeout = cmp.Or(d.ConsumerSessionTimeout, 45*time.Second)
	d.MaxRequestBytes = cmp.Or(d.MaxRequestBytes, 100<<20)
	d.RequestMemory = cmp.Or(d.RequestMemory, max(256<<20, d.MaxRequestBytes))
	d.MaxConnections = cmp.Or(d.MaxConnections, 1024)
	d.IdleTimeout = cmp.Or(d.IdleTimeout, 10*time.Minute)
	d.TransferTimeout = cmp.Or(d.TransferTimeout, 30*time.Second)

	var errs []error
	refuse := func(bad bool, why string) {
		if bad {
			errs = append(errs, fmt.Errorf("%w: wire.Options.%s", kafka.ErrInvalidConfig, why))
		}
	}
	_, _, ok := splitAddress(d.Advertise)
	refuse(d.Advertise != "" && !ok, fmt.Sprintf("Advertise is %q, not host:port", d.Advertise))
	refuse(d.MaxRequestBytes < 0 || d.MaxRequestBytes > 1<<30, "MaxRequestBytes is not from 0 to 1 GiB")
	refuse(d.RequestMemory < d.MaxRequestBytes, "RequestMemory is less than MaxRequestBytes")
	refuse(d.MaxConnections < 0, "MaxConnections is negative")
	refuse(d.InitialRebalanceDelay < 0, "InitialRebalanceDelay is negative")
	refuse(d.ConsumerSessionTimeout < 100*time.Millisecond || d.ConsumerSessionTimeout > 30*time.Minute,
		"ConsumerSessionTimeout is not from 100 ms to 30 minutes")
	refuse(d.IdleTimeout < 0, "IdleTimeout is negative")
	refuse(d.TransferTimeout < 0, "TransferTimeout is negative")
	refuse(d.ProduceRate < 0, "ProduceRate is negative")
	refuse(d.FetchRate < 0, "FetchRate is negative")
	if c := d.TLS; c != nil {
		refuse(len(c.Certificates) == 0 && c.GetCertificate == nil && c.GetConfigForClient == nil,
			"TLS has no certificate")
	}
	return d, errors.Join(errs...)
}

// splitAddress parses a "host:port" that a client can connect to.
func splitAddress(addr string) (host string, port int32, ok bool) {
	host, p, _ := net.SplitHostPort(addr)
	n, err := strconv.ParseUint(p, 10, 16)
	return host, int32(n), err == nil && n > 0 && host != "" && len(host) <= 255
}

// Validate reports all invalid settings at once, as Serve would. The error matches stream.ErrInvalidConfig.
func (o *Options) Validate() error {
	_, err := o.withDefaults()
	return err
}
