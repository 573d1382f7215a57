package consumer_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// serveFeed is the feed of examples/offsets.md. It sends a partition as server-sent events.
func serveFeed(w http.ResponseWriter, req *http.Request, client stream.Client, tp stream.TopicPartition) error {
	err := sendEvents(w, req, client, tp)
	if errors.Is(err, stream.ErrOffsetOutOfRange) { // retention has overtaken the client, or its last record is lost
		fmt.Fprint(w, "event: gap\ndata: reload\n\n")
	}
	return err
}

func sendEvents(w http.ResponseWriter, req *http.Request, client stream.Client, tp stream.TopicPartition) error {
	ctx := req.Context()
	c, err := client.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetNone})
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	if err := c.Assign(tp); err != nil {
		return err
	}
	w.Header().Set("Content-Type", "text/event-stream")
	if id := req.Header.Get("Last-Event-ID"); id == "" {
		err = c.SeekToStart(tp)
	} else {
		err = c.SeekToBookmark(ctx, tp, id)
	}
	if err != nil {
		return err
	}
	for r, err := range c.Records(ctx) {
		if err != nil {
			return err
		}
		data, _ := json.Marshal(string(r.Value)) // a line break would end the field
		fmt.Fprintf(w, "id: %s\ndata: %s\n\n", c.Bookmark(r), data)
		if err := http.NewResponseController(w).Flush(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

const feedGap = "event: gap\ndata: reload\n\n"

// offsetsOnly cuts each id down to the offset with which a bookmark begins.
var offsetsOnly = regexp.MustCompile(`(?m)^(id: \d+):.*`)

// feedReader keeps the id of its last event, as a browser does.
type feedReader struct {
	t      *testing.T
	lastID string
}

// want connects for a millisecond of virtual time, in which no background sync comes, and checks the response.
func (f *feedReader) want(eng *stream.Engine, events string) error {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Millisecond)
	defer cancel()
	req := httptest.NewRequestWithContext(ctx, http.MethodGet, "/news", nil)
	req.Header.Set("Last-Event-ID", f.lastID)
	response := httptest.NewRecorder()
	err := serveFeed(response, req, eng, stream.TopicPartition{Topic: "news"})

	body := response.Body.String()
	if offsetsOnly.ReplaceAllString(body, "$1") != events {
		f.t.Errorf("after id %q, the feed sent %q, want %q; it ended with %v", f.lastID, body, events, err)
	}
	for line := range strings.SplitSeq(body, "\n") {
		if id, ok := strings.CutPrefix(line, "id: "); ok {
			f.lastID = id
		}
	}
	return err
}

func feedEvent(id int, value string) string { return fmt.Sprintf("id: %d\ndata: %q\n\n", id, value) }

// A client gets no record that a power cut takes back, and so does not miss the one that gets its offset.
func TestFeedResumesAfterAPowerCut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		reader := feedReader{t: t}
		streamtest.Produce(t, eng, "news", "a")
		streamtest.SlowNextSync(t, eng, "news", time.Hour)
		rig.NewProducer(t, eng, stream.ProducerConfig{}).Produce(t.Context(), &stream.Record{Topic: "news", Value: []byte("lost")}, nil)
		reader.want(eng, feedEvent(1, "a"))
		kit.Eq(t, "the end before the power cut", rig.EndOf(t, eng, rig.TP("news", 0)), 2)

		eng = streamtest.PowerCut(t, eng)
		streamtest.Produce(t, eng, "news", "b", "c")
		reader.want(eng, feedEvent(2, "b")+feedEvent(3, "c"))
	})
}

// Only a client that has not got all that retention has removed is told of a gap. A new one starts at the oldest record.
func TestFeedReportsRetention(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		config := stream.TopicConfig{Retention: time.Hour, Config: map[string]string{"segment.ms": "60000"}}
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "news", config))
		behind := feedReader{t: t}
		current := feedReader{t: t}
		fresh := feedReader{t: t}
		streamtest.Produce(t, eng, "news", "a")
		behind.want(eng, feedEvent(1, "a"))
		streamtest.Produce(t, eng, "news", "b")
		current.want(eng, feedEvent(1, "a")+feedEvent(2, "b"))

		time.Sleep(2 * time.Hour)
		streamtest.Produce(t, eng, "news", "c")
		behind.want(eng, feedGap)
		current.want(eng, feedEvent(3, "c"))
		fresh.want(eng, feedEvent(3, "c"))
	})
}

// A client gets no aborted record, and the offsets that those and the markers take are no gap.
func TestFeedHidesAbortedRecords(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		reader := feedReader{t: t}
		streamtest.Produce(t, eng, "news", "a")
		reader.want(eng, feedEvent(1, "a"))

		p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "editor"}))(t)
		defer p.Close(ctx)
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "news", Value: []byte("aborted")}))(t)
		kit.Check(t, tx.Abort(ctx))
		streamtest.Produce(t, eng, "news", "b")
		reader.want(eng, feedEvent(4, "b"))
	})
}

// A client of a topic that was created again is told to reload, although the new topic has its offset.
func TestFeedReportsANewTopic(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		reader := feedReader{t: t}
		streamtest.Produce(t, eng, "news", "a")
		reader.want(eng, feedEvent(1, "a"))
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "news"))
		streamtest.Produce(t, eng, "news", "b", "c")
		reader.want(eng, feedGap)
	})
}

// A value cannot forge an id, an id beyond the end is a gap, and one that is neither an offset nor a bookmark is refused.
func TestFeedWithBadInput(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		reader := feedReader{t: t}
		streamtest.Produce(t, eng, "news", "a\nid: 7")
		reader.want(eng, feedEvent(1, "a\nid: 7"))

		reader.lastID = "2"
		reader.want(eng, feedGap)
		for _, id := range []string{"x", "-1"} {
			reader.lastID = id
			if err := reader.want(eng, ""); errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("the id %q was accepted", id)
			}
		}
	})
}
