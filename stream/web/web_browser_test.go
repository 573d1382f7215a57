package web

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// Chromium drives the real page. The scenarios share it, since its start takes longer than most of them.
func TestBrowser(t *testing.T) {
	shared := startBrowser(t)
	for _, scenario := range []struct {
		name string
		run  func(*scene)
	}{
		{"FindsARecord", findsARecord},
		{"SeesTheLagChange", seesTheLagChange},
		{"FollowsTheTail", followsTheTail},
		{"ChangesJobs", changesJobs},
		{"RepairsAWorkflow", repairsAWorkflow},
		{"DoesWhatWasConfirmed", func(s *scene) { doesWhatWasConfirmed(s, s.engine) }},
		{"DoesWhatWasConfirmedOnAServer", func(s *scene) { doesWhatWasConfirmed(s, s.connect()) }},
		{"KeepsNoticesTrue", func(s *scene) { keepsNoticesTrue(s, s.engine) }},
		{"KeepsNoticesTrueOnAServer", func(s *scene) { keepsNoticesTrue(s, s.connect()) }},
		{"ContinuesASearch", continuesASearch},
		{"WorksUnderAPrefix", worksUnderAPrefix},
		{"WorksWithAPassword", worksWithAPassword},
		{"ShowsMarkupAsText", showsMarkupAsText},
		{"StopsASearchByMouse", func(s *scene) { stopsASearch(s, func() { s.click(".stop", "Stop") }) }},
		{"StopsASearchByFinger", func(s *scene) { stopsASearch(s, func() { s.tap(".stop", "Stop") }) }},
		{"StopsASearchByKey", func(s *scene) { stopsASearch(s, func() { s.press(escapeKey) }) }},
		{"RefusesFrames", refusesFrames},
		{"WorksByKeyboard", worksByKeyboard},
		{"FitsAPhone", fitsAPhone},
		{"ShowsACluster", showsACluster},
		{"FindsAKeyOfAProcessor", findsAKeyOfAProcessor},
		{"ShowsASlowState", showsASlowState},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			s := newScene(t, *shared)
			scenario.run(s)
			kit.Eq(t, "the console", s.complaints(), nil)
		})
	}
}

// scene is the browser with an engine and a server of its own.
type scene struct {
	browser
	engine   *stream.Engine
	producer stream.Producer
	mux      *http.ServeMux
	origin   string
	counter  *state.Processor // see runCounter
}

func newScene(t *testing.T, b browser) *scene {
	b.t = t
	s := &scene{browser: b, engine: kit.Must(stream.OpenMemory(nil))(t), mux: http.NewServeMux()}
	t.Cleanup(func() { kit.Check(t, s.engine.Close()) })
	s.producer = kit.Must(s.engine.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
	server := httptest.NewServer(s.mux)
	t.Cleanup(server.Close)
	t.Cleanup(func() { s.open("about:blank") })
	s.origin = server.URL
	s.resize(1280, 900)
	s.complaints() // of a scenario that has failed
	return s
}

// serve mounts the page, and opens its overview.
func (s *scene) serve(o *Options) {
	s.mux.Handle("/", localPage(s.engine, o))
	s.open(s.origin)
}

func (s *scene) produce(r stream.Record) {
	s.t.Helper()
	kit.Must(s.engine.Admin().EnsureTopic(s.t.Context(), r.Topic, stream.TopicConfig{Partitions: 1}))(s.t)
	kit.Must(s.producer.ProduceSync(s.t.Context(), &r))(s.t)
}

func (s *scene) produceOrders(n int) {
	s.t.Helper()
	for i := range n {
		s.produce(stream.Record{Topic: "orders", Key: fmt.Append(nil, "customer-", i), Value: []byte("coffee")})
	}
}

// join adds a member to a group, which commits the topic's first record and then stands still.
func (s *scene) join(group, instance, topic string) {
	ctx := s.t.Context()
	consumer := kit.Must(s.engine.NewConsumer(ctx, stream.ConsumerConfig{
		Group: group, InstanceID: instance, Topics: []string{topic}, Reset: stream.ResetEarliest,
	}))(s.t)
	kit.Must(consumer.Poll(ctx, 1))(s.t)
	kit.Check(s.t, consumer.Commit(ctx))
}

// bury makes a dead job of a record, and returns its queue.
func (s *scene) bury(queue string, r stream.Record, cause string) stream.Queue {
	ctx := s.t.Context()
	s.produce(r)
	q := kit.Must(s.engine.NewQueue(ctx, stream.QueueConfig{Group: queue, Topics: []string{r.Topic}}))(s.t)
	kit.Check(s.t, q.Reject(ctx, errors.New(cause), kit.Must(q.Receive(ctx, 1))(s.t)...))
	return q
}

// buryWorkflow makes a dead job of a record, with a step, progress, a signal and a finished child.
func (s *scene) buryWorkflow(r stream.Record, fill func(field string) string) {
	ctx := s.t.Context()
	s.produce(r)
	config := stream.QueueConfig{Group: fill("queue"), Topics: []string{r.Topic}, KeepFinished: time.Hour, Lease: time.Hour}
	q := kit.Must(s.engine.NewQueue(ctx, config))(s.t)
	parent := kit.Must(q.Receive(ctx, 1))(s.t)[0]
	child := stream.Record{Topic: r.Topic, Headers: []stream.Header{stream.Child(fill("child"))}}
	kit.Check(s.t, parent.Save(ctx, "step:"+fill("step"), []byte(fill("note")), child))
	kit.Check(s.t, parent.Save(ctx, "progress", []byte(fill("progress"))))
	kit.Check(s.t, s.engine.Jobs(config.Group).Signal(ctx, parent.ID, fill("signal"), []byte(fill("answer"))))
	kit.Check(s.t, kit.Must(q.Receive(ctx, 1))(s.t)[0].Finish(ctx, []byte(fill("result"))))
	kit.Check(s.t, q.Reject(ctx, errors.New(fill("error")), parent))
}

func mailJob(id string) stream.Record {
	return stream.Record{Topic: "emails", Value: []byte(id), Headers: []stream.Header{stream.JobID(id)}}
}

func findsARecord(s *scene) {
	const value = `{"item":"Green Tea","cups":2}`
	s.produce(stream.Record{Topic: "orders", Key: []byte("ann"), Value: []byte(value)})
	s.produceOrders(60)
	s.serve(nil)
	s.follow("a", "orders")
	kit.Eq(s.t, "it is among the newest", s.eval(`!!find(".record", "Green Tea")`), "false")

	s.fill("text", "green tea")
	s.follow("form button", "Search")
	s.see("[role=status]", "Found 1 record")
	kit.Eq(s.t, "lines of progress", s.eval(`all(".progress").filter((e) => e.checkVisibility()).length`), "1")
	s.follow(".record", "Green Tea")
	s.see("#key", "ann")
	kit.Eq(s.t, "JSON", s.eval(`find("#value").innerText.trim()`), "{\n  \"item\": \"Green Tea\",\n  \"cups\": 2\n}")
	s.follow("a", "Text")
	s.see("#value", value)
	s.follow("a", "Hex")
	s.see("#value", "7b 22 69 74 65 6d")
}

func seesTheLagChange(s *scene) {
	const lagIs = `find("#lag").innerText === args[0]`
	s.produceOrders(4)
	s.join("billing", "", "orders")
	s.serve(nil)
	s.follow("a", "billing")
	s.await(lagIs, "3")
	s.mark()
	s.produceOrders(5)
	s.await(lagIs, "8")
	kit.Eq(s.t, "it is the same page", s.isMarked(), true)
	kit.Eq(s.t, "the script waits as long as it is told",
		s.eval("waits.length > 0 && waits.every((w) => w.told >= 1000 && w.asked === w.told)"), "true")

	s.click("#live", "Live")
	s.produceOrders(1)
	s.awaitRefresh()
	kit.Eq(s.t, "the lag stands still", s.eval(lagIs, "8"), "true")
	s.click("#live", "Live")
	s.await(lagIs, "9")

	kit.Check(s.t, s.engine.Close())
	s.see("#offline", "no new figures")
}

func followsTheTail(s *scene) {
	s.produceOrders(1)
	s.serve(nil)
	s.follow("a", "orders")
	s.mark()
	s.produce(stream.Record{Topic: "orders", Value: []byte("first")})
	s.awaitRefresh()
	kit.Eq(s.t, "records without the tail", s.eval(`all(".record").length`), "1")

	s.click("#tail", "Live tail")
	s.see(".record", "first")
	s.produce(stream.Record{Topic: "orders", Value: []byte("second")})
	s.see("#records li:first-child", "second")
	kit.Eq(s.t, "it is the same page", s.isMarked(), true)
	s.follow(".record", "second")
	s.see("h1", "Offset 2")
}

func changesJobs(s *scene) {
	for id, cause := range map[string]string{"ann": "mailbox is full", "bob": "mailbox is full", "eve": "no such user"} {
		kit.Check(s.t, s.bury("mail", mailJob(id), cause).Close(s.t.Context()))
	}
	queue := kit.Must(s.engine.NewQueue(s.t.Context(), stream.QueueConfig{Group: "mail", Topics: []string{"emails"}}))(s.t)
	handled := make(chan string, 10)
	var worker sync.WaitGroup
	s.t.Cleanup(worker.Wait)
	worker.Go(func() {
		_ = queue.Run(s.t.Context(), func(_ context.Context, d *stream.Delivery) error { // ends with the test
			handled <- string(d.Value)
			return nil
		})
	})
	s.serve(&Options{AllowChanges: true})
	s.follow(`a[href="?queue=mail"]`, "mail")
	s.follow("#states a", "Dead 3")

	s.follow("#errors li:first-child a", "Run now")
	s.see("h1", "Run 2 jobs now?")
	s.follow("a", "Go back")
	s.see("#states a", "Dead 3")
	s.follow("#errors li:first-child a", "Run now")
	kit.Eq(s.t, "jobs that ran before the answer", len(handled), 0)
	s.follow("form button", "Run 2 jobs now")
	s.see("#outcome", "Queued 2 jobs to run.")
	ran := map[string]bool{kit.Receive(s.t, hangLimit, "a job", handled): true, kit.Receive(s.t, hangLimit, "another job", handled): true}
	kit.Eq(s.t, "jobs that ran", ran, map[string]bool{"ann": true, "bob": true})

	s.follow("#jobs a", "Cancel")
	s.see("h1", "Cancel eve?")
	s.follow("form button", "Cancel the job")
	s.see("#outcome", "Cancelled 1 job.")
	s.see("#states a", "Dead 0")

	s.follow("a", "Pause")
	s.follow("form button", "Pause the queue")
	s.produce(mailJob("joe"))
	s.see("#states a", "Ready 1")
	s.follow("a", "Resume")
	s.see("form", "This lets 1 job start again")
	kit.Eq(s.t, "jobs that ran in the pause", len(handled), 0)
	s.follow("form button", "Resume the queue")
	kit.Eq(s.t, "the job after the pause", kit.Receive(s.t, hangLimit, "a job", handled), "joe")
}

// The timeline follows the workflow without a reload, and its bars are in the order of time.
func repairsAWorkflow(s *scene) {
	ctx := s.t.Context()
	q := kit.Must(job.Open(ctx, s.engine, job.Config{Name: "orders"}))(s.t)
	order := job.Kind[int]{Name: "order"}
	charged := make(chan struct{})
	order.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
		_, err := job.Try(ctx, "charge", job.Retry{}, func(ctx context.Context) (bool, error) {
			select {
			case <-charged:
			case <-ctx.Done():
			}
			return true, ctx.Err()
		})
		if err == nil {
			err = job.Sleep(ctx, "cool off", 72*time.Hour)
		}
		if err != nil {
			return err
		}
		answer, err := job.Await[string](ctx, "approval", 0)
		if err != nil {
			return err
		}
		return j.Finish(ctx, answer)
	})
	var worker sync.WaitGroup
	s.t.Cleanup(worker.Wait)
	worker.Go(func() { _ = q.Run(ctx) }) // ends with the test
	kit.Must(order.Enqueue(ctx, q, 7, stream.JobID("order-7")))(s.t)

	s.serve(&Options{AllowChanges: true})
	s.fill("find", "ord")
	s.navigate(func() { s.press(enterKey) })
	s.follow(".job a", "order-7")
	s.see("#summary", "is in work on the step charge")
	s.mark()
	close(charged)
	s.see("#summary", "is in the sleep cool off, and wakes in 3 days.")
	kit.Eq(s.t, "it is the same page", s.isMarked(), true)
	const lefts = `all(".track > *").map((e) => e.getBoundingClientRect().left)`
	kit.Eq(s.t, "the step, the sleep and its rest", s.eval(lefts+".length >= 3 && "+lefts+"[0] < "+lefts+".at(-1)"), "true")

	s.follow(".event a", "End the sleep")
	s.follow("form button", "End the sleep")
	s.see("#summary", "waits for the signal approval.")
	s.follow("a", "Send a signal")
	s.fill("value", "yes")
	s.follow("form button", "Send the signal")
	s.see("[role=alert]", "has to be JSON")
	s.eval(`find("input[name=value]").value = ""`)
	s.fill("value", `"yes"`)
	s.follow("form button", "Send the signal")
	s.see("#summary", "succeeded")
	s.see("#result", "yes")
	s.see("#timeline", "sleep ended")
}

// The password is in the address, since a headless browser has no dialog for it.
func worksWithAPassword(s *scene) {
	s.bury("mail", mailJob("ann"), "mailbox is full")
	options := WithPassword("sesame")
	options.AllowChanges = true
	s.mux.Handle("/", Handler(s.engine, options))
	s.open(strings.Replace(s.origin, "://", "://me:sesame@", 1) + "/?queue=mail")
	s.await("document.styleSheets[0].cssRules.length > 0")
	s.awaitRefresh()
	s.follow("a", "Pause")
	s.follow("form button", "Pause")
	s.see("#outcome", "The queue is paused.")
}

// Styles, script, links, refreshes, forms and redirects stay under the prefix. Nothing is served outside of it.
func worksUnderAPrefix(s *scene) {
	s.bury("queue", mailJob("ann"), "mailbox is full")
	page := localPage(s.engine, &Options{AllowChanges: true})
	s.mux.Handle("/admin/runnel/", page)
	s.mux.Handle("/stripped/", http.StripPrefix("/stripped", page))
	s.mux.Handle("/exact", http.StripPrefix("/exact", page))

	for _, prefix := range []string{"/admin/runnel/", "/stripped/", "/exact"} {
		s.open(s.origin + prefix)
		s.await("document.styleSheets[0].cssRules.length > 0 && document.images[0].naturalWidth > 0")
		s.awaitRefresh()
		s.follow("th a", "queue")
		for _, change := range []string{"Pause", "Resume"} {
			s.follow("a", change)
			s.follow("form button", change)
			s.see("#outcome", "The queue")
		}
		s.fill("id", "ann")
		s.follow("form button", "Search")
		s.see(".job", "mailbox is full")
		kit.Eq(s.t, "path", s.eval("location.pathname"), prefix)
	}
}

// tour puts fill(field) in every field that users write, and calls check on each screen with the fields that it shows.
func tour(s *scene, topic string, fill func(field string) string, check func(fields ...string)) {
	record := stream.Record{
		Topic: topic, Key: []byte(fill("key")), Value: []byte(fill("value")),
		Headers: []stream.Header{{Key: fill("header"), Value: []byte(fill("content"))}, stream.JobID(fill("id"))},
	}
	record.Headers = append(record.Headers, stream.Header{Key: stream.HeaderKind, Value: []byte(fill("kind"))})
	s.buryWorkflow(record, fill)
	s.join(fill("group"), fill("instance"), topic)
	s.serve(&Options{Name: fill("program"), AllowChanges: true})
	visit := func(pairs ...string) {
		query := url.Values{}
		for i := 0; i < len(pairs); i += 2 {
			query.Set(pairs[i], pairs[i+1])
		}
		s.open(s.origin + "?" + query.Encode())
	}
	checkLive := func(fields ...string) {
		s.t.Helper()
		check(fields...)
		s.awaitRefresh()
		check(fields...)
	}

	checkLive("program", "group", "queue")
	s.follow("nav a", "Topics")
	check()
	s.fill("filter", fill("filter"))
	s.follow("form button", "Filter")
	checkLive("filter")
	s.follow("nav a", "Groups")
	check("group")
	s.follow("th a", fill("group"))
	checkLive("group", "instance")

	s.follow("nav a", "Queues")
	check("queue")
	s.follow("th a", fill("queue"))
	checkLive("queue", "id", "key", "value", "error", "kind")
	s.follow("#states a", "Finished")
	check("result")
	s.follow("#states a", "Dead")
	s.follow("#errors a", "Cancel")
	check("queue", "error")
	s.follow("a", "Go back")
	s.follow("a", "Pause")
	check("queue")
	visit("queue", fill("queue"), "search", "jobs", "id", fill("id"), "key", fill("key"))
	s.see("[role=status]", "Found 1 job")
	check("queue", "id", "key", "value", "error")

	s.follow(".job a", fill("id"))
	check("queue", "id", "key", "value", "error", "kind", "step", "note", "progress", "signal", "answer", "child")
	s.follow("#tree a", fill("child"))
	check("id", "result")
	s.follow(".crumbs a", fill("id"))
	for _, button := range []string{"Remove", "Run again", "Send a message"} {
		s.follow("a", button)
		check("queue", "id")
		s.follow("a", "Go back")
	}
	s.fill("find", fill("id"))
	s.navigate(func() { s.press(enterKey) })
	check("queue", "id", "key", "value", "error")
	s.follow(".job a", fill("id"))
	s.follow("a", "Record")
	check("key", "value", "header", "content", "id")
	s.follow("a", "Hex")
	check("key")
	s.follow("a", "All of this key")
	s.see("[role=status]", "Found 1 record")
	check("key", "value")
	visit("topic", topic, "search", "records", "text", fill("text"), "key", fill("key"), "since", fill("since"),
		"partition", fill("partition"), "offset", fill("offset"))
	check("text", "key", "since", "partition", "offset")

	visit("topic", topic)
	check("key", "value", "group", "queue")
	s.click("#tail", "Live tail")
	s.produce(stream.Record{Topic: topic, Value: fmt.Appendf(nil, `{%q:%[1]q}`, fill("json"))})
	s.produce(stream.Record{Topic: topic, Key: []byte(fill("new key")), Value: []byte(fill("new value"))})
	s.see(".record", fill("new value"))
	check("new key", "new value")
	visit("topic", topic, "partition", "0", "offset", "3")
	s.see("#value.json", "json")
	check()

	s.runCounter(topic+"-counter", fill("table"), fill("refusal"))
	s.count(fill("customer"), fill("amount"))
	s.count(fill("customer"), "")
	s.follow("nav a", "Processors")
	checkLive()
	s.follow("th a", "counter")
	checkLive("table")
	s.follow("#collections a", fill("table"))
	check("table", "customer", "amount")
	s.follow(".entry a", fill("customer"))
	check("table", "customer", "amount", "refusal")
	visit("find", fill("customer"))
	check("table", "customer", "amount")

	visit("queue", fill("unknown"))
	s.see("h1", "Not Found")
	check()
}

func showsMarkupAsText(s *scene) {
	markup := func(field string) string {
		return field + `"'></title><script>ran=true</script><img src=x onerror="ran=true">&amp;`
	}
	tour(s, "orders", markup, func(fields ...string) {
		s.t.Helper()
		where := s.eval("location.search")
		shown := s.eval(`document.body.innerText + all("input:not([type=hidden])").map((e) => e.value)`)
		for _, field := range fields {
			if !strings.Contains(shown, markup(field)) {
				s.t.Errorf("%s does not show the %s as it is:\n%s", where, field, shown)
			}
		}
		kit.Eq(s.t, "elements from the data in "+where,
			s.eval(`all("script:not([src]), [onerror], img[src=x]").map((e) => e.outerHTML)`), "")
		kit.Eq(s.t, "a script has run in "+where, s.eval("window.ran"), "undefined")
		kit.Eq(s.t, "the console in "+where, s.complaints(), nil)
	})

	// If markup did get in, the policy would stop it, and the console would say so.
	s.eval(`document.addEventListener("securitypolicyviolation", () => window.isRefused = true)`)
	s.eval(`document.body.insertAdjacentHTML("beforeend", args[0])`, markup(""))
	s.await("window.isRefused || window.ran")
	kit.Eq(s.t, "the script has run", s.eval("window.ran"), "undefined")
	console := fmt.Sprint(s.complaints())
	kit.Eq(s.t, "the console names the policy", strings.Contains(console, "Content Security Policy"), true)
}

func fitsAPhone(s *scene) {
	for _, padding := range []int{0, 150} {
		s.t.Run(fmt.Sprint("NamesLongerBy", padding), func(t *testing.T) {
			s := newScene(t, s.browser)
			s.resize(390, 844)
			long := func(field string) string { return field + strings.Repeat("W", padding) }
			tour(s, long("orders"), long, func(...string) {
				// A card scrolls by itself. With a wide font a table may need a little of that, but a long name must not.
				const unwrapped = `all(".card").filter((e) => e.scrollWidth > 2 * e.clientWidth).map((e) => e.innerText)`
				kit.Eq(t, "cards with a name that does not wrap", s.eval(unwrapped), "")
				const sticksOut = `all("body *").filter((e) => e.getBoundingClientRect().right > 390).slice(0, 6)`
				if width := s.eval("document.documentElement.scrollWidth"); width != "390" {
					t.Errorf("%.40s is %s px wide: %s", s.eval("location.search"), width,
						s.eval(sticksOut+`.map((e) => e.localName + "." + e.className)`))
				}
			})
		})
	}
}

// On a phone, an operator finds the worker and the dead job of a server's queue, and cancels that. Long names with markup wrap as text.
func showsACluster(s *scene) {
	ctx := s.t.Context()
	options := &cluster.Options{Dial: wire.Dialer(s.engine), FullQueues: true, ClientID: "<b>shop" + strings.Repeat("W", 80)}
	client := kit.Must(cluster.Connect(ctx, []string{"runnel:9092"}, options))(s.t)
	defer client.Close()
	q := kit.Must(job.Open(ctx, client, job.Config{Name: "mail", Logger: slog.New(slog.DiscardHandler)}))(s.t)
	welcome := job.Kind[string]{Name: "<i>welcome" + strings.Repeat("W", 80)}
	welcome.Handle(q, func(context.Context, *job.Job[string]) error { return stream.Reject(errors.New("no ink")) })
	defer streamtest.Go(s.t, q.Run)()
	kit.Must(welcome.Enqueue(ctx, q, "ann", stream.JobID("welcome-17")))(s.t)

	s.resize(390, 844)
	s.mux.Handle("/", localPage(client, &Options{AllowChanges: true}))
	fits := func() {
		s.t.Helper()
		kit.Eq(s.t, "width of "+s.eval("location.search"), s.eval("document.documentElement.scrollWidth"), "390")
	}
	s.open(s.origin)
	s.see("a.bad", "1")
	fits()
	s.follow("a.bad", "1")
	s.see("#keeper", "the server")
	s.see("#workers", "<i>welcome")
	s.awaitRefresh()
	fits()
	s.follow("#jobs a", "welcome-17")
	s.follow("a", "Record")
	s.see("main", "runnel.kind")
	fits()
	s.follow(".crumbs a", "Job")
	s.follow(".title a", "Cancel")
	s.follow("button", "Cancel")
	s.see("h1", "cancelled")
}

// The search finds a recent record, and then hangs in Hide at an old one.
func stopsASearch(s *scene, stop func()) {
	s.produce(stream.Record{Topic: "orders", Value: []byte("old tea"), Timestamp: time.Now().Add(-time.Hour)})
	s.produceOrders(60)
	s.produce(stream.Record{Topic: "orders", Value: []byte("new tea")})
	held, release := context.WithCancel(s.t.Context())
	defer release()
	hangs, ended := make(chan struct{}, 10), make(chan struct{}, 10)
	page := localPage(s.engine, &Options{SearchTime: time.Hour, Hide: func(r *stream.Record) {
		if string(r.Value) == "old tea" {
			hangs <- struct{}{}
			<-held.Done()
		}
	}})
	s.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("search") {
			context.AfterFunc(r.Context(), func() { ended <- struct{}{} })
		}
		page.ServeHTTP(w, r)
	})

	s.open(s.origin + "?topic=orders")
	s.fill("text", "tea")
	s.click("form button", "Search")
	kit.Receive(s.t, hangLimit, "the search", hangs)
	s.see("#results .record", "new tea")
	s.see("[role=status]", "Found 1 record")
	s.see(".stop", "Stop")
	kit.Eq(s.t, "searches that have ended", len(ended), 0)

	s.mark()
	stop()
	kit.Receive(s.t, hangLimit, "the end of the request", ended)
	s.see("[role=status]", "Stopped.")
	release()
	s.see(".record", "new tea")
	kit.Eq(s.t, "it is the same page", s.isMarked(), true)

	s.follow("a", "Continue")
	s.see("[role=status]", "The search is complete.")
	kit.Eq(s.t, "the rest", s.eval(`all(".record .value").map((e) => e.innerText)`), "old tea")
}

// Even the page's own origin cannot frame it.
func refusesFrames(s *scene) {
	s.mux.Handle("/runnel/", localPage(s.engine, nil))
	s.mux.HandleFunc("/other", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "<p>other") })
	s.mux.HandleFunc("/frames", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `<iframe src="/other"></iframe><iframe src="/runnel/"></iframe>`)
	})
	s.open(s.origin + "/frames")
	frames := s.eval(`all("iframe").map((f) => f.contentDocument?.body.innerText ?? "refused")`)
	kit.Eq(s.t, "the frames", frames, "other,refused")
	s.open("about:blank")
	s.complaints() // about the frame
}

func worksByKeyboard(s *scene) {
	enter := func() { s.navigate(func() { s.press(enterKey) }) }
	s.produce(stream.Record{Topic: "orders", Value: []byte("tea")})
	s.serve(nil)
	s.press(tabKey)
	s.see(":focus", "Skip to the content")

	const link = `[data-live] a[href="?topic=orders"]`
	s.tabTo(link)
	s.produceOrders(3)
	s.awaitRefresh()
	s.see(link+":focus-visible", "orders")
	enter()

	s.tabTo("#tail")
	s.press(" ")
	s.produce(stream.Record{Topic: "orders", Value: []byte("milk")})
	s.see(".record", "milk")
	s.tabTo("input[name=text]")
	s.press("te")
	s.awaitRefresh()
	s.press("a")
	enter()
	s.see("[role=status]", "Found 1 record")
	s.tabTo(".record")
	enter()
	s.see("#value", "tea")
}
