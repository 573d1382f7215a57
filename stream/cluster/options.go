package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// Options configures a client. The zero value is valid.
type Options struct {
	// ClientID names the program in the brokers' logs and quotas (client.id). Default: "runnel".
	ClientID string
	// Dial opens connections. Default: TCP.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// TLS, if set, encrypts every connection, including those that Dial opens. An empty ServerName means the broker's host.
	TLS *tls.Config
	// SASL authenticates every connection (sasl.mechanism). Default: no authentication.
	SASL SASL

	// FullQueues gives each queue of the client a keeper, and so all the features of an engine's queue: due times, ids, PerKey,
	// results, workflows and stream.JobsOf. Without it, these have a keeper too:
	//
	//   - On a Runnel server, every queue.
	//   - On Kafka, a queue of job.Open, unless a share group has its name already.
	//
	// Any other queue is a share group, and the client warns of that once. With FullQueues, a share group's name is
	// stream.ErrInconsistentProtocol.
	//
	// A program that does not open a queue needs FullQueues to reach its jobs: with stream.JobsOf, a Monitor, the web page, cron's
	// SkipIfOpen, or records with a header such as stream.JobID. An outbox's relay does not need it.
	//
	// If the server is a Runnel, it is the keeper that runs the queues, and the seeds may also name its standbys; with FullQueues,
	// Connect waits for a takeover. On Kafka 3.5 or later, the instances that have a queue open elect one of themselves as the keeper,
	// which stores the queue's state in the topics _runnel.<queue>.*.
	FullQueues bool
	// ShareGroups makes each queue of the client a share group, on Kafka and on a Runnel server, also with job.Open. Use it if workers in
	// other languages share the queue, or to test against a server what such a queue does on Kafka. The client then refuses records
	// with a header such as stream.JobID, also from an outbox. It cannot be combined with FullQueues.
	ShareGroups bool
	// CacheDir is the directory in which an instance keeps a local copy of a queue's jobs while it is that queue's keeper on
	// Kafka. The copy is removed afterwards, and it is safe to lose it at any time. Processes can share the directory. Default:
	// os.TempDir.
	//
	// Plan for four times the size of the state. If CacheDir has less space:
	//
	//   - The keeper drops the oldest finished jobs from the history, and logs that.
	//   - If the backlog does not fit, the keeper leaves the rest in its topic, and copies more as jobs finish. Those records count
	//     as ready. Lookups of jobs return ErrTimeout meanwhile.
	//   - With less than twice the state, an instance declines to become the keeper, because a new keeper must read the whole history
	//     before it can drop any. The instance logs "too little room for the queue's history", and leaves the queue to the others for
	//     10 minutes. If no better instance is left, it takes the queue anyway, and fails if the state does not fit at all.
	//
	// A tool that reads a closed queue needs as much space. It loads the history only when a call needs it. That call returns
	// ErrStorage if the history does not fit into CacheDir. A monitor never needs the history.
	CacheDir string

	// ReplicationFactor is the number of replicas of new topics. Default: the cluster's default.replication.factor, but at least 3 if
	// the cluster has three brokers or more. A topic with three replicas or more gets a min.insync.replicas of at least 2, unless
	// TopicDefaults names that setting. If a policy of the cluster refuses either, the client does without it, and logs a warning.
	ReplicationFactor int
	// TopicDefaults are settings for new topics, by Kafka's names. They may include settings that stream.TopicConfig does not know,
	// such as min.insync.replicas. A topic's own settings take precedence.
	//
	// An empty value leaves a setting to the cluster, even if the client would otherwise send it. For example, the client normally
	// sends retention.ms=-1, and segment.bytes for Runnel's own topics.
	TopicDefaults map[string]string

	// MaxRequestBytes limits the size of a produce request (max.request.size), and therefore also ProducerConfig.BatchSize. It must
	// be from 100 000 to 1 GiB, and must not exceed the brokers' socket.request.max.bytes. If it is set, a record that does not fit
	// fails with ErrRecordTooLarge.
	//
	// By default a batch has at most 1 MiB, and a larger record is sent alone. Batches that wait for the same broker share a
	// request of up to 8 MiB. If such a request gets no answer, the producer limits its requests to 1 MiB for five minutes.
	// On a slow link, requests are smaller than either limit.
	//
	// If the client may not read a topic's max.message.bytes, it splits a refused batch, resends it in order, and makes later batches
	// smaller.
	MaxRequestBytes int

	// MaxRequestsInFlight is how many produce requests may wait for an answer from one broker
	// (max.in.flight.requests.per.connection). It is from 1 to 5, and the default is 5. A producer so fills a long link, and a record
	// does not wait a round trip for the one before it. Records are written once and in order with any value.
	//
	// ProducerConfig.MaxInFlight, if set, limits the batches of one partition among those requests. A named producer, Forward and a
	// queue's keeper send one request at a time.
	//
	// A producer moves at most its BufferMemory in a round trip, and a partition five times its BatchSize. A partition's first batch goes
	// alone, and so does the first after a minute's pause. After an error, batches are retried one at a time. If a batch fails for good,
	// those that were in flight behind it and have got no definite answer fail with ErrOutcomeUnknown.
	MaxRequestsInFlight int

	// StopAtForgottenTxn keeps a transactional or named producer from starting a transaction while one of its commits may lack a
	// marker, as during the outage of a partition. Its calls return ErrTimeout meanwhile. It needs Read on the topics that it writes to.
	//
	// By default the producer continues in the other partitions. Kafka may then forget the outcome of that commit, and a later instance
	// of the producer stops with ErrForgottenTxn.
	StopAtForgottenTxn bool

	// RequestTimeout limits a request with all its retries (default.api.timeout.ms); the call then returns ErrTimeout. Produced
	// records are limited by their DeliveryTimeout instead. The client's Close also uses RequestTimeout, as a separate limit for
	// closing the queues, the producers and the consumers. Default: 30 seconds, or as long as a single batch needs to cross a
	// slow link.
	RequestTimeout time.Duration
	// MetadataMaxAge is how often active producers and consumers look for topics, partitions and settings that other
	// clients have changed (metadata.max.age.ms). Default: 5 seconds.
	MetadataMaxAge time.Duration
	// Logger receives the errors that no call can return. Default: warnings and errors go to slog.Default.
	Logger *slog.Logger
	// RecordsSkipped, if not nil, is called when a consumer of this client skips records; see stream.Events.RecordsSkipped. It
	// should return quickly, and should not call the client.
	RecordsSkipped func(group string, tp stream.TopicPartition, from, to, removed int64)

	leftToCluster map[string]bool // the settings that are empty in TopicDefaults
	hasOwnTimeout bool            // the program has set RequestTimeout

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	tuningPart
}

type tuningPart = hidden.Part[*elected.Tuning] // nil except in tests

// SASL is a mechanism with its credentials. The zero value does not authenticate.
type SASL struct{ mechanism sasl.Mechanism }

// Plain returns credentials for SASL PLAIN. Without TLS the password travels in the clear.
func Plain(user, password string) SASL {
	return SASL{plain.Auth{User: user, Pass: password}.AsMechanism()}
}

// ScramSHA256 returns credentials for SASL SCRAM-SHA-256.
func ScramSHA256(user, password string) SASL {
	return SASL{scram.Auth{User: user, Pass: password}.AsSha256Mechanism()}
}

// ScramSHA512 returns credentials for SASL SCRAM-SHA-512.
func ScramSHA512(user, password string) SASL {
	return SASL{scram.Auth{User: user, Pass: password}.AsSha512Mechanism()}
}

// OAuthBearer returns credentials for SASL OAUTHBEARER. token is called whenever a connection authenticates, possibly concurrently,
// so it should cache its result. If token returns an error or panics, that connection fails.
func OAuthBearer(token func(ctx context.Context) (string, error)) SASL {
	return SASL{oauth.Oauth(func(ctx context.Context) (_ oauth.Auth, err error) {
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("OAuthBearer's token function panicked: %v", v)
			}
		}()
		if token == nil {
			return oauth.Auth{}, fmt.Errorf("%w: OAuthBearer has no token function", kafka.ErrInvalidConfig)
		}
		t, err := token(ctx)
		return oauth.Auth{Token: t}, usercode.SafeError(err)
	})}
}

// withDefaults validates o, which may be nil, and returns a copy with the defaults filled in.
func (o *Options) withDefaults() (Options, error) {
	d := *cmp.Or(o, &Options{})
	d.TLS = d.TLS.Clone()
	errs := []error{checkLength("ClientID", d.ClientID)}
	if d.FullQueues && d.ShareGroups {
		errs = append(errs, fmt.Errorf("%w: FullQueues asks for queues with a keeper, and ShareGroups for share groups", kafka.ErrInvalidConfig))
	}
	if d.ReplicationFactor < 0 || d.ReplicationFactor > math.MaxInt16 {
		errs = append(errs, fmt.Errorf("%w: ReplicationFactor is %d", kafka.ErrInvalidConfig, d.ReplicationFactor))
	}
	if n := d.MaxRequestBytes; n != 0 && (n < leastRequestBytes || n > mostRequestBytes) {
		errs = append(errs, fmt.Errorf("%w: MaxRequestBytes is %d, and not from %d to %d",
			kafka.ErrInvalidConfig, n, leastRequestBytes, mostRequestBytes))
	}
	if n := d.MaxRequestsInFlight; n < 0 || n > maxWindow {
		errs = append(errs, fmt.Errorf("%w: MaxRequestsInFlight is %d, and not from 1 to %d, the number of repeats that a broker recognizes",
			kafka.ErrInvalidConfig, n, maxWindow))
	}

	if d.RequestTimeout < 0 || d.MetadataMaxAge < 0 {
		errs = append(errs, fmt.Errorf("%w: RequestTimeout or MetadataMaxAge is negative", kafka.ErrInvalidConfig))
	}
	d.CacheDir = cmp.Or(d.CacheDir, os.TempDir())
	if absolute, err := filepath.Abs(d.CacheDir); err == nil { // otherwise its first use fails
		d.CacheDir = absolute
	}
	d.ClientID = cmp.Or(d.ClientID, "runnel")
	d.ReplicationFactor = cmp.Or(d.ReplicationFactor, -1)
	d.MaxRequestsInFlight = cmp.Or(d.MaxRequestsInFlight, maxWindow)
	d.hasOwnTimeout = d.RequestTimeout != 0
	d.RequestTimeout = cmp.Or(d.RequestTimeout, 30*time.Second)
	d.MetadataMaxAge = cmp.Or(d.MetadataMaxAge, 5*time.Second)
	d.Logger = client.LoggerOrDefault(d.Logger)
	if d.Dial == nil {
		d.Dial = new(net.Dialer).DialContext
	}

	// The program's defaults win over those that make a topic behave as on the engine.
	defaults := maps.Clone(engineDefaults)
	maps.Copy(defaults, d.TopicDefaults)
	d.leftToCluster = map[string]bool{}
	for name, value := range defaults {
		if value == "" {
			d.leftToCluster[name] = true
			delete(defaults, name)
		}
	}
	d.TopicDefaults = defaults
	return d, errors.Join(errs...)
}

// dialTimeout limits one attempt to connect, so that another broker can be tried.
const dialTimeout = 10 * time.Second

// dial connects to a broker. Its errors match errConnect.
func (o *Options) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	nc, err := o.Dial(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("%w to %s: %w", errConnect, address, usercode.SafeError(err))
	}
	if o.TLS == nil {
		return nc, nil
	}

	config := o.TLS.Clone()
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(address)
	}
	secure := tls.Client(nc, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = nc.Close()
		return nil, fmt.Errorf("%w to %s with TLS: %w", errConnect, address, err)
	}
	return secure, nil
}
