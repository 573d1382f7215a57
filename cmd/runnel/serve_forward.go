package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

const (
	forwardPrefix      = "forward-"
	defaultForwardName = "runnel-forward"
)

const forwardHelp = `With --forward, it sends each --forward-topic to the topic of the same name on a Kafka cluster or another Runnel,
at least once. The records wait in DIR while that cluster is unreachable, also at the start, or lacks the topic.
A topic that DIR lacks is created with --num-partitions, and deletes its records once they have arrived.
One that exists keeps its settings. Records that the cluster will never take go to the topic <--forward-name>.dead.`

// forwardFlags configure the forwarder of the command serve.
type forwardFlags struct {
	target  clusterFlags
	options cluster.ForwardOptions
}

func (f *forwardFlags) addFlags(c *cobra.Command) {
	f.target.prefix = forwardPrefix
	f.target.addSeeds(c, "forward", "send topics to these `brokers`, as host:port,host:port")
	f.target.addLogin(c)
	namesFlag(c, &f.options.Topics, "forward-topic", "the `names` of the topics to send")
	nameFlag(c, &f.options.Name, "forward-name", "the `name` of the group that stores the progress (default "+defaultForwardName+")")
	compressionFlag(c, &f.options.Compression, "forward-compression")
	c.Flags().BoolVar(&f.options.SkipCorrupt, "forward-skip-corrupt", false, "give up records that are damaged in DIR, count them, and continue")
}

func (f *forwardFlags) isOn() bool { return len(f.target.seeds) > 0 }

// checkUsage refuses flags that would have no effect.
func (f *forwardFlags) checkUsage(c *cobra.Command) (err error) {
	if f.isOn() && len(f.options.Topics) == 0 {
		return errors.New("--forward needs --forward-topic")
	}
	c.Flags().Visit(func(given *pflag.Flag) {
		if !f.isOn() && strings.HasPrefix(given.Name, forwardPrefix) {
			err = fmt.Errorf("--%s needs --forward", given.Name)
		}
	})
	return err
}

// load reads the credentials, and finds the mistakes that Forward would report only once the engine is open.
func (f *forwardFlags) load() error {
	if !f.isOn() {
		return nil
	}
	if err := errors.Join(f.checkNames(), f.target.load()); err != nil {
		return err
	}

	// With a context that has ended, Connect only checks its arguments.
	ended, end := context.WithCancel(context.Background())
	end()
	client, err := cluster.Connect(ended, f.target.seeds, &f.target.options)
	switch {
	case err == nil:
		return client.Close()
	case errors.Is(err, stream.ErrInvalidConfig):
		return fmt.Errorf("--forward: %w", err)
	}
	return nil
}

func (f *forwardFlags) checkNames() error {
	deadTopic := cmp.Or(f.options.Name, defaultForwardName) + ".dead"
	if err := kafka.CheckTopicName(deadTopic); err != nil {
		return fmt.Errorf("--forward-name also names the topic of dead letters: %w", err)
	}
	if slices.Contains(f.options.Topics, deadTopic) {
		return fmt.Errorf("--forward-topic: %s has the forwarder's own dead letters", deadTopic)
	}
	for _, topic := range f.options.Topics {
		if err := kafka.CheckTopicName(topic); err != nil {
			return fmt.Errorf("--forward-topic: %w", err)
		}
	}
	return nil
}

// createForwardedTopics must run before clients connect, since a topic that they create would never delete a record. It looks each
// topic up first, so that a start on a full disk needs no write.
func (s *server) createForwardedTopics(ctx context.Context, eng *stream.Engine) error {
	for _, topic := range s.flags.forward.options.Topics {
		_, err := eng.Admin().Topics(ctx, topic)
		if errors.Is(err, stream.ErrUnknownTopic) {
			err = eng.Admin().CreateTopic(ctx, topic, stream.TopicConfig{Partitions: int(*s.flags.partitions), DeleteFinished: true})
		}
		if err != nil && !isEndOfTerm(ctx, err) {
			return fmt.Errorf("--forward-topic: %w", err)
		}
	}
	return nil
}

// forward runs the forwarder, if there is one, until ctx ends or another instance takes over.
func (s *server) forward(ctx context.Context, eng *stream.Engine) error {
	f := s.flags.forward
	if !f.isOn() {
		return nil
	}
	f.options.Logger = s.logger()
	f.options.Client = &f.target.options
	f.options.Client.Logger = f.options.Logger
	if err := cluster.Forward(ctx, eng, f.target.seeds, f.options); !isEndOfTerm(ctx, err) {
		return err
	}
	return nil
}

// isEndOfTerm reports whether an error comes from a signal or a takeover, which server.run reports.
func isEndOfTerm(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, stream.ErrClosed)
}
