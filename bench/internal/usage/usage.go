// Package usage has the events of the suites catalog.State and catalog.Shards, and checks what a system has made of them.
package usage

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/stream"
)

// Event says that a customer has used something.
type Event struct {
	ID, Customer string
	Amount       int64
	At           int64 // in ms since 1970
}

// Sum is the value of a customer, or of one of its minutes.
type Sum struct{ Count, Amount int64 }

// Add counts an event.
func (s *Sum) Add(e Event) {
	s.Count++
	s.Amount += e.Amount
}

const (
	// Keep is how long the meter remembers an id. That is longer than the events last.
	Keep = 48 * time.Hour
	// Minute is the size of the meter's windows, in ms.
	Minute = 60_000
	// firstTime is that of the first event. The others follow a millisecond apart.
	firstTime = 1_700_000_040_000
)

// EventOf returns the i-th event of a row. For the meter, every tenth has the id of an earlier one.
func EventOf(r catalog.Row, i int) Event {
	origin := uint64(i)
	if r.Meter && i%10 == 9 {
		origin -= 5
	}
	random := scatter(origin)
	return Event{
		ID:       fmt.Sprintf("%016x", random),
		Customer: "c" + strconv.FormatUint(random%uint64(r.Keys), 10),
		Amount:   1 + int64(random>>60),
		At:       firstTime + int64(i),
	}
}

// scatter gives each number a different one, in no order.
func scatter(n uint64) uint64 {
	for range 2 {
		n = (n + 1) * 0x9e3779b97f4a7c15
		n ^= n >> 32
	}
	return n
}

// JSON returns the event as a record's value.
func (e Event) JSON() []byte {
	encoded, _ := json.Marshal(e) // strings and numbers always encode
	return encoded
}

// Fill creates a topic with one partition, and produces the events with the numbers below count.
func Fill(ctx context.Context, c stream.Client, topic string, count int, event func(i int) Event) error {
	if err := c.Admin().CreateTopic(ctx, topic, stream.TopicConfig{}); err != nil {
		return err
	}
	return Produce(ctx, c, count, func(i int) *stream.Record { return &stream.Record{Topic: topic, Value: event(i).JSON()} })
}

// Produce produces the records with the numbers below count.
func Produce(ctx context.Context, c stream.Client, count int, record func(i int) *stream.Record) error {
	producer, err := c.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	for i := 0; i < count && ctx.Err() == nil; i++ {
		producer.Produce(ctx, record(i), nil)
	}
	if err := producer.Flush(ctx); err != nil {
		return err
	}
	return producer.Close(ctx)
}

// Results stands for a set of ids and sums, in whatever order they are added.
type Results struct {
	ids, totals, minutes int
	hash                 uint64
}

var seed = maphash.MakeSeed()

type minuteOf struct {
	customer string
	start    int64
}

type result struct {
	minuteOf
	Sum
}

// AddID adds an id that the meter has seen.
func (r *Results) AddID(id string) {
	r.ids++
	r.hash += maphash.String(seed, id)
}

// AddTotal adds the sum of a customer.
func (r *Results) AddTotal(customer string, s Sum) {
	r.totals++
	r.hash += maphash.Comparable(seed, result{minuteOf{customer, 0}, s})
}

// AddMinute adds the sum of a customer's minute, which starts at a time in ms.
func (r *Results) AddMinute(customer string, start int64, s Sum) {
	r.minutes++
	r.hash += maphash.Comparable(seed, result{minuteOf{customer, start}, s})
}

// Verify fails unless the results are those of all events of a row.
func (r *Results) Verify(row catalog.Row) error {
	if want := expected(row); *r != want {
		return fmt.Errorf("verify: the results are %+v, and should be %+v", *r, want)
	}
	return nil
}

func expected(row catalog.Row) (want Results) {
	isSeen := map[string]bool{}
	totals := map[string]Sum{}
	minutes := map[minuteOf]Sum{}
	for i := range row.Records {
		e := EventOf(row, i)
		if row.Meter {
			if isSeen[e.ID] {
				continue
			}
			isSeen[e.ID] = true
			want.AddID(e.ID)
			addTo(minutes, minuteOf{e.Customer, e.At - e.At%Minute}, e)
		}
		addTo(totals, e.Customer, e)
	}
	for customer, sum := range totals {
		want.AddTotal(customer, sum)
	}
	for minute, sum := range minutes {
		want.AddMinute(minute.customer, minute.start, sum)
	}
	return want
}

func addTo[K comparable](sums map[K]Sum, key K, e Event) {
	sum := sums[key]
	sum.Add(e)
	sums[key] = sum
}
