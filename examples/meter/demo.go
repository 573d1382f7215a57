package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"log"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"time"

	"github.com/runnelmq/runnel/stream"
)

var customers = []string{"ann", "bob", "cyd"}

// demoHours is how many whole hours the demo sends, with an event every demoPause.
const (
	demoHours = 4
	demoPause = 15 * time.Second
)

// madeUpBodies yields the bodies of requests for the events between two times. One event in ten is sent twice, one in a hundred is
// over an hour late, and one body in two hundred is cut short. The same random numbers give the same bodies.
func madeUpBodies(random *rand.Rand, from, to time.Time) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := from; at.Before(to); at = at.Add(demoPause) {
			e := Event{ID: fmt.Sprint(at.Unix()), Customer: customers[random.IntN(len(customers))], Amount: 1 + random.Int64N(9), At: at}
			if random.IntN(100) == 0 && at.Sub(from) > 70*time.Minute {
				e.At = at.Add(-70 * time.Minute)
			}
			body, _ := json.Marshal(e)
			bodies := [][]byte{body}
			if random.IntN(10) == 0 {
				bodies = append(bodies, body)
			}
			if random.IntN(200) == 0 {
				bodies = append(bodies, body[:len(body)/2])
			}
			for _, body := range bodies {
				if !yield(body) {
					return
				}
			}
		}
	}
}

// quietLogger leaves out the warning about each dead letter.
func quietLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
}

// runDemo sends the service some hours of the past, as fast as it takes them, and prints their invoice lines.
func runDemo(ctx context.Context, c stream.Client, s *service, url string, printer *log.Logger) error {
	if _, err := c.Admin().EnsureTopic(ctx, Invoices.Topic, stream.TopicConfig{}); err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		stop(s.run(ctx))
	}()
	defer func() {
		stop(nil)
		<-done
	}()
	fed := make(chan struct{})
	go func() {
		defer close(fed)
		if err := feed(ctx, url); err != nil {
			stop(err)
		}
	}()

	if err := printLines(ctx, c, demoHours*len(customers), printer); err != nil {
		return err
	}
	<-fed
	if err := s.meter.CatchUp(ctx); err != nil {
		return err
	}
	for _, customer := range customers {
		usage, err := usageOf(ctx, s.meter, customer)
		if err != nil {
			return err
		}
		printer.Printf("%s has used %d in all", customer, usage.Total)
	}
	m := c.Metrics().Processors["meter"]
	printer.Printf("%d late events are in the topic meter.late, and %d unreadable ones in meter.dead", m.Late, m.Dead)
	return nil
}

func feed(ctx context.Context, url string) error {
	for _, customer := range customers {
		if err := send(ctx, http.MethodPut, url+"/plans/"+customer, []byte(`{"HourlyQuota": 440, "CentsEach": 2}`)); err != nil {
			return err
		}
	}
	// The last event is the one that closes the last hour.
	from := time.Now().Truncate(time.Hour).Add(-(demoHours + 1) * time.Hour)
	to := from.Add(demoHours*time.Hour + Hourly.Grace + demoPause)
	for body := range madeUpBodies(rand.New(rand.NewPCG(1, 2)), from, to) {
		if err := send(ctx, http.MethodPost, url+"/events", body); err != nil {
			return err
		}
	}
	return nil
}

func send(ctx context.Context, method, url string, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s", method, url, response.Status)
	}
	return nil
}

// printLines prints the first count invoice lines, each when it is committed.
func printLines(ctx context.Context, c stream.Client, count int, printer *log.Logger) error {
	consumer, err := c.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{Invoices.Topic}, Reset: stream.ResetEarliest,
	})
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	for r, err := range consumer.Records(ctx) {
		var line Line
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err == nil {
			err = json.Unmarshal(r.Value, &line)
		}
		if err != nil {
			return err
		}
		printer.Printf("%s closed: %s has used %d, for %d cents", line.Hour.Format("15:04"), line.Customer, line.Amount, line.Cents)
		if count--; count == 0 {
			break
		}
	}
	return nil
}
