// Package turnstile counts visitors. Turnstiles write each passage to their own disks and forward it, and an office adds them up.
package turnstile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
)

// Device runs a turnstile until ctx ends. Each value from visitors is a passage. options may be nil.
func Device(
	ctx context.Context, eng *stream.Engine, name string, visitors <-chan time.Time, seeds []string, options *cluster.Options,
) error {
	_, err := eng.Admin().EnsureTopic(ctx, "passages", stream.TopicConfig{
		DeleteFinished: true,    // keep only what has not arrived
		RetentionBytes: 1 << 30, // beyond that, drop the oldest records
	})
	if err != nil {
		return err
	}

	ctx, stop := context.WithCancel(ctx)
	forwarded := make(chan error)
	go func() {
		err := cluster.Forward(ctx, eng, seeds, cluster.ForwardOptions{
			Topics: []string{"passages"}, Client: options, Compression: stream.CompressionZstd,
			SkipCorrupt: true, // no operator is there to repair the disk
		})
		stop()
		forwarded <- err
	}()

	err = record(ctx, eng, name, visitors) // an ordinary producer of eng
	stop()
	return errors.Join(err, <-forwarded) // close eng only after Forward has returned
}

func record(ctx context.Context, eng *stream.Engine, name string, visitors <-chan time.Time) error {
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	for {
		select {
		case <-ctx.Done():
			return nil
		case at := <-visitors:
			passage := stream.Record{Topic: "passages", Key: []byte(name), Value: []byte("1"), Timestamp: at}
			if _, err := p.ProduceSync(ctx, &passage); err != nil {
				return err
			}
		}
	}
}

var (
	passages = state.Input[int]{Topic: "passages"}
	totals   = state.Table[int]{Name: "totals"}
	highest  = state.Table[int64]{Name: "highest", Keep: 90 * 24 * time.Hour, WallClock: true} // the offset, by source
)

func count(ctx context.Context, tx *state.Tx, r state.Record[int]) error {
	if source, offset, ok := cluster.ForwardedFrom(r.Headers); ok {
		if seen, ok := highest.Get(tx, source); ok && offset <= seen {
			return nil // a repeat
		}
		highest.Put(tx, source, offset)
	}
	total, _ := totals.Get(tx, r.Key)
	totals.Put(tx, r.Key, total+r.Value)
	return nil
}

// Office counts the passages on the cluster until ctx ends, and prints each turnstile's total every five seconds.
func Office(ctx context.Context, c stream.Client, out io.Writer) error {
	p, err := state.New(c, state.Config{Name: "office"})
	if err != nil {
		return err
	}
	passages.Handle(p, count)
	stopped := make(chan error, 1)
	go func() { stopped <- p.Run(ctx) }()

	printTotals := func(v *state.View) error {
		for name, total := range totals.Scan(v, state.Range{}) {
			fmt.Fprintf(out, "%q has had %d visitors\n", name, total)
		}
		return nil
	}
	for {
		select {
		case err := <-stopped:
			return err
		case <-time.After(5 * time.Second):
			if err := p.View(ctx, printTotals); err != nil {
				fmt.Fprintln(out, "no totals:", err)
			}
		}
	}
}
