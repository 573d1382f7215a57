package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// ForwardOptions configures Forward.
type ForwardOptions struct {
	// Topics are the engine's topics to send, at least one. Each goes to the cluster's topic of the same name. Forward creates
	// neither, and waits for both.
	Topics []string
	// Name is the engine's consumer group that stores the progress, and the key in its Metrics.Forwarders. The topic of dead
	// letters is Name + ".dead". Use a name for each cluster that an engine sends to. Default: "runnel-forward".
	Name string
	// Client has the options of the connection, such as TLS and SASL. It may be nil. MetadataMaxAge defaults to a minute here,
	// which saves traffic.
	Client *Options
	// Compression is the codec of the batches that are sent (compression.type). Default: none.
	Compression stream.Compression
	// SkipCorrupt gives up records that are damaged on the engine's disk, as Engine.SkipCorrupt does, and so for all readers of the
	// topic. They are logged, and count as Dropped in the metrics. Set it on an unattended device. By default their
	// partition waits for a repair, and if it has lost its end, it also refuses new records.
	SkipCorrupt bool
	// Logger is told of errors, dropped records and dead letters. Default: warnings and errors go to slog.Default.
	Logger *slog.Logger
}

func (o *ForwardOptions) deadTopic() string { return o.Name + ".dead" }

// validate reports all faults at once, including those that Connect would find.
func (o *ForwardOptions) validate(seeds []string) error {
	_, clientErr := o.Client.withDefaults()
	producer := stream.ProducerConfig{Compression: o.Compression}
	errs := []error{clientErr, checkSeeds(seeds), producer.Validate()}
	for _, seed := range seeds {
		_, port, _ := net.SplitHostPort(seed)
		if _, err := strconv.ParseUint(port, 10, 16); port != "" && err != nil { // Connect would take it for an outage
			errs = append(errs, fmt.Errorf("%w: the seed %q has an invalid port", kafka.ErrInvalidConfig, seed))
		}
	}
	if len(o.Topics) == 0 {
		errs = append(errs, fmt.Errorf("%w: ForwardOptions.Topics is empty", kafka.ErrInvalidConfig))
	}
	if slices.Contains(o.Topics, o.deadTopic()) {
		errs = append(errs, fmt.Errorf("%w: ForwardOptions.Topics has the topic of dead letters", kafka.ErrInvalidConfig))
	}
	for _, topic := range append([]string{o.deadTopic()}, o.Topics...) {
		if err := kafka.CheckTopicName(topic); err != nil {
			errs = append(errs, fmt.Errorf("%w: ForwardOptions.Name or Topics: %w", kafka.ErrInvalidConfig, err))
		}
	}
	return errors.Join(errs...)
}

// Forward sends topics of an engine to the cluster at seeds, which may be Kafka or a Runnel, until ctx ends. The engine is thus a
// buffer on disk for the times when the cluster cannot be reached. See [the guide to forwarding].
//
// Each durable, committed record arrives at least once, with its key, value, headers and timestamp. A record repeats only after a
// crash, a restore or an unknown outcome, and ForwardedFrom lets the receiver drop it. Forward uses no transactions.
//
// A record keeps its partition if both topics have the same number of them. Otherwise its key chooses, as with
// stream.KeyPartitioner, and the records without a key of one partition stay together. Each partition of the cluster gets the records
// of a local partition in their order.
//
// A record that the cluster refuses for its size, its timestamp or a missing key goes to the engine's topic of dead letters. After any
// other error Forward waits and tries again, also at its start. It reports the error to the logger and in the engine's
// Metrics.Forwarders. A missing topic, or a missing right to write to one, does not hold up the other topics.
//
// When ctx ends, Forward waits up to 10 seconds for the records on their way, stores its progress, and returns ctx's error. Let it
// return before you close the engine. Its other errors are stream.ErrClosed, stream.ErrReadOnly, and stream.ErrInvalidConfig, which
// it also returns if a forwarder of the same name is running.
//
// # Edge cases
//
//   - A record that passes two forwarders has two headers. ForwardedFrom reads the last, so drop the first link's repeats in between.
//   - HeaderForwarded adds about 40 bytes before compression, which count towards the cluster's max.message.bytes.
//   - A partition of the cluster that has no leader holds up all topics of the forwarder. So does a record above the brokers'
//     socket.request.max.bytes. If that is below 100 MiB, set MaxRequestBytes.
//   - A forwarder sends at most 1 MiB or 5000 records in a round trip, before compression.
//   - An engine that has run a forwarder starts again in a new leader epoch. So a Kafka client's transaction that is open across even
//     a clean restart may be aborted.
//   - A partition whose file has lost its end refuses new records until a forwarder with SkipCorrupt has started, which takes a moment.
//     That option does not cover damage to the engine's metadata, and runnel verify reports skipped damage until its segment is deleted.
//
// [the guide to forwarding]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/forward.md
func Forward(ctx context.Context, from *stream.Engine, seeds []string, o ForwardOptions) error {
	ctx = usercode.OrBackground(ctx)
	o.Name = cmp.Or(o.Name, "runnel-forward")
	o.Topics = slices.Compact(slices.Sorted(slices.Values(o.Topics)))
	if from == nil {
		return fmt.Errorf("%w: the engine is nil", kafka.ErrInvalidConfig)
	}
	if err := o.validate(seeds); err != nil {
		return err
	}

	f := &forwarder{
		options: o, seeds: slices.Clone(seeds), engine: from, broker: internals.Broker(from), roundSize: gauge.Cautious(),
		lanes: map[stream.TopicPartition]*lane{}, startedAt: time.Now(), unseenTargets: slices.Clone(o.Topics),
	}
	var logs usercode.Queue
	defer logs.Settle()
	logger := usercode.Logger(client.LoggerOrDefault(o.Logger).Handler(), &logs)
	f.status.logger = client.RateLimitedLogger(logger).With("forwarder", o.Name)
	remove, ok := internals.AddForwarder(from, o.Name, f.metrics)
	if !ok {
		return fmt.Errorf("%w: the forwarder %s is already running with this engine", kafka.ErrInvalidConfig, o.Name)
	}
	defer remove()
	f.broker.EndEpochAtClose() // the comment of the type source says why
	defer f.close(context.WithoutCancel(ctx))
	if o.SkipCorrupt {
		f.skipLostEnds(context.WithoutCancel(ctx)) // the program may be stopping because of one
	}
	return f.run(ctx)
}

const (
	// A forwarder holds the records of one poll in memory.
	forwardPollRecords = 5000
	forwardPollBytes   = 1 << 20

	forwardCommitInterval = time.Second
	forwardRetryInterval  = 5 * time.Second
	forwardIdleInterval   = 30 * time.Second
	forwardStopTimeout    = 10 * time.Second
)

// forwarder is a call of Forward. It works in rounds: it polls the engine, sends what the link carries in a few seconds, and seeks back
// to the rest. Only status is shared with other goroutines.
type forwarder struct {
	options   ForwardOptions
	seeds     []string
	status    forwardStatus
	startedAt time.Time

	engine       *stream.Engine
	broker       *broker.Broker
	consumer     stream.Consumer // nil until it has joined the group
	lanes        map[stream.TopicPartition]*lane
	commitAfter  time.Time
	missingTopic error // of the last survey
	lastSkipped  damagedSpan

	producer  *producer // nil until the cluster has answered
	roundSize *gauge.Gauge
	// findTargets keeps here which topics it has not yet seen on the cluster, and when to look again.
	unseenTargets []string
	missingTarget error
	findAfter     time.Time
}

func (f *forwarder) run(ctx context.Context) error {
	for {
		err := f.step(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case isAny(err, kafka.ErrClosed, kafka.ErrReadOnly):
			return err
		}
		if err != nil {
			f.status.setError(err)
			chans.Sleep(ctx, forwardRetryInterval)
		}
	}
}

// step makes one round. It returns the errors that hold up all partitions.
func (f *forwarder) step(ctx context.Context) error {
	if err := f.subscribe(ctx); err != nil {
		return err
	}
	err := f.keepBooks(ctx)
	if err == nil {
		err = f.connect(ctx)
	}
	if err != nil {
		_, _ = f.consumer.PollInto(ctx, nil) // only a poll takes up new partitions, or joins the group again
		return err
	}

	f.findTargets(ctx)
	if ctx.Err() == nil {
		f.status.setError(f.laneError())
	}
	polled, err := f.poll(ctx)
	if err == nil {
		f.send(ctx, f.choose(ctx, polled))
	}
	f.advance(polled)
	return err
}

func (f *forwarder) subscribe(ctx context.Context) error {
	if f.consumer != nil {
		return nil
	}
	consumer, err := f.engine.NewConsumer(ctx, stream.ConsumerConfig{
		Group: f.options.Name, Topics: f.options.Topics, Reset: stream.ResetEarliest, ManualCommit: true,
		Isolation: stream.ReadCommitted, Visibility: stream.Durable,
		Reuse: true, MaxBytes: forwardPollBytes, MaxWait: forwardIdleInterval, MaxPollInterval: forever,
	})
	if err == nil {
		f.consumer = consumer
	}
	return err
}

// close stores the progress, and gives up the records on their way.
func (f *forwarder) close(ctx context.Context) {
	if f.producer != nil {
		f.producer.cancel(kafka.ErrClosed)
		_ = f.producer.client.Close() // what has failed is sent again
	}
	if f.consumer == nil {
		return
	}
	f.commitAfter = time.Time{}
	if err := f.keepBooks(ctx); err != nil && len(f.uncommitted()) > 0 {
		f.status.logger.Warn("cannot store the progress, so the last records will repeat", "error", err)
	}
	_ = f.consumer.Close(ctx) // it has nothing to commit
}
