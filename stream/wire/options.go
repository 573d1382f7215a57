package wire

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Options configures a Server. The zero value is valid. Topics are created on first use if the engine has
// stream.Options.AutoCreate and the client allows it.
type Options struct {
	// Advertise is the "host:port" that clients are told to connect to (advertised.listeners). Default: the address at
	// which the client's connection arrived.
	Advertise string
	// AllowRemote permits a TCP listener on an address other than loopback, and admits the other users of this machine; see Serve. There
	// are no ACLs: every client that can connect, and log in if that is required, can read, write and delete everything.
	AllowRemote bool
	// TLS, if set, makes the server require TLS on every connection.
	TLS *tls.Config
	// Password, if set, makes every connection log in, by SASL PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512 (sasl.enabled.mechanisms). It
	// returns a user's password, or false if there is no such user. A user with an empty password cannot log in. Password is called
	// concurrently.
	//
	// A client cannot tell an unknown user from a wrong password, unless the duration of this call gives it away. Without TLS,
	// PLAIN sends the password in the clear.
	Password func(user string) (password string, ok bool)
	// Authenticate, if set, also makes every connection log in. It checks the logins by PLAIN, which then do not use Password. It
	// is called concurrently. If Password is not set, PLAIN is the only mechanism.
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
	// ConsumerSessionTimeout is how long a KIP-848 member may send no heartbeat before it is removed from its group
	// (group.consumer.session.timeout.ms). Such a client cannot choose its own timeout. The value is also the default for share
	// groups (group.share.session.timeout.ms). It must be from 100 ms to 30 minutes. Default: 45 seconds.
	ConsumerSessionTimeout time.Duration

	// MaxRequestBytes limits a request (socket.request.max.bytes), and the records of one batch after decompression.
	// Default: 100 MiB; at most 1 GiB.
	MaxRequestBytes int
	// RequestMemory limits the total bytes of all large requests in progress (queued.max.request.bytes). Further large requests
	// wait. Three more budgets each have the same size: one for decoded requests, one for records that are copied for fetches, and
	// one for the calls of clients that use the server as their keeper. Default: 256 MiB, or MaxRequestBytes if that is more.
	//
	// Requests up to 16 KiB need no budget. A call of such a client takes about 10 KiB while it is in flight, and its
	// large requests and replies use the budgets of requests and of fetches. An idle server reserves none of this memory.
	//
	// When a budget runs low, large requests wait and responses get smaller. If a call of such a client does not fit into
	// a budget, the worker repeats the call.
	//
	// Requests that are held at a topic's or a queue's bound have a further budget, of a quarter of this size. One that does not fit is
	// refused at once.
	//
	// The server also decompresses up to four batches at a time, in memory outside the budgets.
	RequestMemory int
	// MaxConnections limits the open connections (max.connections). At the limit, a new connection replaces the oldest connection
	// that has been open for at least a second and has not yet sent a request or has not authenticated. If there is no such
	// connection, the new one is closed at once. Default: 1024.
	MaxConnections int
	// IdleTimeout is how long a connection may send no request before it is closed (connections.max.idle.ms). Default: 10 minutes.
	IdleTimeout time.Duration
	// TransferTimeout is how long a client may take to send one request, to receive one response, or to authenticate. The server
	// closes a connection that takes longer. Default: 30 seconds to authenticate, and 30 seconds for each 32 KiB of a request or a
	// response, so that one of any size can cross a slow link.
	TransferTimeout time.Duration

	// ProduceRate and FetchRate limit the bytes per second of each client id (producer_byte_rate, consumer_byte_rate).
	// Default: no limit.
	ProduceRate, FetchRate int64

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	optionsPart
}

type optionsPart = hidden.Part[optionsInside]

// optionsInside are the options that only the test kit and the command set.
type optionsInside struct {
	// MoreListeners are served like the listener of Serve, each with its own address in place of Advertise. The caller has checked them
	// as Serve would. The server closes them when it ends.
	MoreListeners map[net.Listener]string
	// Interceptor, if set, gets the requests that it wants.
	Interceptor intercept.Interceptor
	// AcceptsAnyLogin lets a client log in to a server that requires no login: by PLAIN with any credentials, or by OAUTHBEARER with
	// any token.
	AcceptsAnyLogin bool
	// SCRAMRefusal is the error for a login by SCRAM under AcceptsAnyLogin. SCRAM cannot succeed there, since the server has to
	// prove that it knows the password.
	SCRAMRefusal error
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
