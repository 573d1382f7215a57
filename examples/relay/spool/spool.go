// Package spool is a bounded buffer on disk between an HTTP endpoint and a sink.
package spool

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Spool is the endpoint.
type Spool struct {
	client   stream.Client
	producer stream.Producer
}

// Open creates the topic of the lines, or takes over those that an earlier run has left.
func Open(ctx context.Context, c stream.Client) (*Spool, error) {
	_, err := c.Admin().EnsureTopic(ctx, "lines", stream.TopicConfig{
		MaxBacklogBytes: 4 << 20, // full once so much is not committed
		DeleteFinished:  true,    // what is committed leaves the disk
	})
	if err != nil {
		return nil, err
	}
	producer, err := c.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true})
	return &Spool{c, producer}, err
}

// ServeHTTP stores the lines of a request durably. If the spool is full, it stores none of them.
func (s *Spool) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 512<<10))
	if err != nil {
		http.Error(w, err.Error(), http.StatusRequestEntityTooLarge)
		return
	}
	var lines []stream.Record
	for line := range bytes.Lines(body) {
		lines = append(lines, stream.Record{Topic: "lines", Value: bytes.TrimSuffix(line, []byte("\n"))})
	}

	_, err = s.producer.ProduceAll(r.Context(), lines, nil)
	if full, ok := errors.AsType[*stream.FullError](err); ok {
		w.Header().Set("Retry-After", fmt.Sprint(math.Ceil(full.RetryAfter.Seconds())))
		http.Error(w, full.Error(), http.StatusTooManyRequests)
		return
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusAccepted)
}

// Drain posts the lines to the sink, in order and at least once, until ctx ends.
func (s *Spool) Drain(ctx context.Context, client *http.Client, sink string) error {
	consumer, err := s.client.NewConsumer(ctx, stream.ConsumerConfig{
		Group: "sink", Topics: []string{"lines"}, ManualCommit: true,
	})
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	for {
		lines, err := consumer.Poll(ctx, 1000)
		if err != nil {
			return err
		}
		if len(lines) == 0 {
			continue
		}
		if failure := post(ctx, client, sink, lines); failure != nil {
			slog.Warn("the sink is down", "error", failure)
			err = consumer.Seek(stream.TopicPartition{Topic: "lines"}, lines[0].Offset)
			pause(ctx, time.Second)
		} else {
			err = consumer.Commit(ctx) // this makes room
		}
		if err != nil {
			return err
		}
	}
}

func post(ctx context.Context, client *http.Client, sink string, lines []stream.Record) error {
	var body bytes.Buffer
	for _, line := range lines {
		fmt.Fprintf(&body, "%s\n", line.Value)
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, sink, &body)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= 300 {
		return errors.New(response.Status)
	}
	return nil
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
