package main

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// produce stores the lines before the first bad one, and names that line.
func TestProduce(t *testing.T) { transcripts(t, "produce", fillOrders) }

// A line is stored while the input stays open, and Ctrl-C ends the wait for the next.
func TestProduceDoesNotWaitForTheEnd(t *testing.T) {
	f := newFixture(t, socket, fillOrders)
	r, w := io.Pipe()
	defer w.Close()
	_, interrupt := f.background("produce $DIR --topic prices --parse-key", r)
	fmt.Fprint(w, "\tv\n")
	got, _, _ := f.run("consume $DIR --topic prices --from-beginning --follow --max-messages 1", "")
	kit.Eq(t, "record", got, "v\n")
	kit.Eq(t, "status", interrupt(), exitInterrupted)
}

// Input of many requests, and a record above the default size limit, pass the socket whole and in order.
func TestProduceMuch(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, socket, nil)
	config := stream.TopicConfig{Config: map[string]string{"max.message.bytes": "4000000"}}
	kit.Check(t, f.engine.Admin().CreateTopic(t.Context(), "t", config))
	var in strings.Builder
	for i := range 50_000 {
		fmt.Fprintln(&in, i)
	}
	fmt.Fprintln(&in, strings.Repeat(",", 3<<20))
	out, errs, _ := f.run("produce $DIR --topic t", in.String())
	kit.Eq(t, "output", out+errs, "50,001 records produced to t\n")
	out, _, _ = f.run("consume $DIR --topic t", "")
	kit.Eq(t, "read back", out == in.String(), true)
}
