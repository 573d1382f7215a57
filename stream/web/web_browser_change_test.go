package web

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// connect returns a client that reaches the engine as a server.
func (s *scene) connect() stream.Client {
	options := &cluster.Options{Dial: wire.Dialer(s.engine), FullQueues: true}
	client := kit.Must(cluster.Connect(s.t.Context(), []string{"runnel:9092"}, options))(s.t)
	s.t.Cleanup(func() { kit.Check(s.t, client.Close()) })
	return client
}

// An operator searches the dead jobs for an error, and cancels them with a double click while another job dies of it.
func doesWhatWasConfirmed(s *scene, client stream.Client) {
	kill := func(id, cause string) { kit.Check(s.t, s.bury("mail", mailJob(id), cause).Close(s.t.Context())) }
	kill("ann", "mailbox is full")
	kill("bob", "mailbox is full")
	kill("eve", "no such user")
	waiting := mailJob("joe")
	waiting.Headers = append(waiting.Headers, stream.NotBefore(time.Now().Add(time.Hour)))
	s.produce(waiting)
	s.mux.Handle("/", localPage(client, &Options{AllowChanges: true}))

	s.open(s.origin + "?queue=mail")
	s.follow("#states a", "Dead 3")
	s.fill("error-text", " is full ")
	s.follow("form button", "Search")
	s.see("[role=status]", "Found 2 jobs")
	s.see(".title .hint", "state: dead · error contains: is full")
	s.follow(".title a", "Cancel all")
	s.see("h1", "Cancel 2 jobs?")
	kill("kim", "mailbox is full")
	s.navigate(func() { s.doubleClick("form button", "Cancel 2 jobs") })
	s.see("#outcome", "Cancelled 2 jobs.")
	s.see("#results", "Found 1 job")
	s.see("#results .job", "kim")

	// Here the form does reach the page twice.
	s.open(s.origin + "?queue=mail&state=scheduled")
	s.follow("#jobs a", "joe")
	s.follow("a", "Send a message")
	s.fill("name", "inbox")
	s.fill("value", `"hello"`)
	const form = `find("form[method=post]")`
	kit.Eq(s.t, "the first copy is accepted",
		s.eval(`await fetch(`+form+`.action, {method: "POST", body: new URLSearchParams(new FormData(`+form+`))}).then((r) => r.ok)`), "true")
	s.follow("form button", "Send the message")
	s.see("#outcome", "The message was sent.")
	kit.Eq(s.t, "messages", s.eval(`all(".event").filter((e) => e.innerText.includes("hello")).length`), "1")
}

// Notices go when they are no longer true, and after a reload. The screen of a job that finishes says so.
func keepsNoticesTrue(s *scene, client stream.Client) {
	ctx := s.t.Context()
	kit.Check(s.t, s.bury("mail", mailJob("ann"), "mailbox is full").Close(ctx))
	jobs := s.engine.Jobs("mail")
	s.mux.Handle("/", localPage(client, &Options{AllowChanges: true}))

	s.open(s.origin + "?queue=mail&state=ready")
	s.follow("a", "Pause")
	s.follow("form button", "Pause the queue")
	s.awaitRefresh()
	s.see("#outcome", "The queue is paused.")
	s.see("#empty", "No job waits for a worker.")
	s.mark()
	kit.Check(s.t, jobs.Resume(ctx))
	s.await(`!find("#outcome")`)
	s.produce(mailJob("bob"))
	s.see("#empty", "Reload")
	kit.Eq(s.t, "it is the same page", s.isMarked(), true)

	s.follow("#states a", "Dead")
	s.follow("#jobs a", "Run now")
	s.follow("form button", "Run now")
	s.see("#outcome", "Queued 1 job to run.")
	s.await(`location.search === "?queue=mail&state=dead"`)
	s.navigate(func() { s.post("/refresh", object{}) })
	kit.Eq(s.t, "a notice after a reload", s.eval(`!!find("#outcome")`), "false")

	s.follow("#states a", "Ready")
	s.follow("#jobs a", "bob")
	kit.Must(jobs.Cancel(ctx, stream.JobFilter{ID: "bob"}))(s.t)
	s.see("#summary", "This job has finished")
	s.awaitRefresh()
}

// A search over partitions lists by time, and continues from below its results. Next on the last record stays there.
func continuesASearch(s *scene) {
	kit.Check(s.t, s.engine.Admin().CreateTopic(s.t.Context(), "orders", stream.TopicConfig{Partitions: 4}))
	began := time.Now().Add(-time.Hour)
	for i := range 130 {
		r := stream.Record{Topic: "orders", Key: fmt.Append(nil, i), Value: []byte("tea"), Timestamp: began.Add(time.Duration(i) * time.Second)}
		kit.Must(s.producer.ProduceSync(s.t.Context(), &r))(s.t)
	}
	requireKeys := func(newest, oldest int) {
		s.t.Helper()
		var want []int
		for key := newest; key >= oldest; key-- {
			want = append(want, key)
		}
		kit.Eq(s.t, "keys", s.eval(`"[" + all(".record .key").map((e) => e.innerText).join(" ") + "]"`), fmt.Sprint(want))
	}
	s.serve(nil)
	s.follow("a", "orders")
	s.fill("text", "tea")
	s.follow("form button", "Search")
	requireKeys(129, 30)
	kit.Eq(s.t, "links that continue", s.eval(`all("#results a.button").filter((e) => e.checkVisibility()).length`), "2")
	s.follow(".onward a", "Continue")
	requireKeys(29, 0)

	s.follow(".crumbs a", "orders")
	s.follow(".record", "tea")
	s.follow("a", "Next")
	s.see(".note", "this is the last one")
	s.see("#key", "129")
}
