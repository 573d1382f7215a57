package web_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// requireLinksWork crawls, and requires that each link leads to something.
func requireLinksWork(t *testing.T, h http.Handler, more ...string) {
	t.Helper()
	for address, w := range crawl(t, h, more...) {
		if w.Code >= 400 {
			t.Errorf("%s: status %d, %q", address, w.Code, find(titles, w.Body.String()))
		}
		page := w.Body.String()
		if strings.Contains(page, "Nothing to change") && !strings.Contains(page, "keep waiting") {
			t.Errorf("%s selects no job", address)
		}
		isNewSearch := strings.Contains(address, "search=records") && !strings.Contains(address, "from=")
		if isNewSearch && len(find(rowLinks, page)) == 0 {
			t.Errorf("%s finds no record", address)
		}
		if strings.Contains(address, "search=jobs") && !strings.Contains(page, `class="job"`) {
			t.Errorf("%s finds no job", address)
		}
	}
}

// Odd bytes in every field stay text and survive the way through links. Following links changes nothing.
func TestEveryLinkWithOddBytes(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		fillOddly(t, eng)
		before := listJobs(t, eng, "q")
		h := localPage(eng, &web.Options{Name: odd, AllowChanges: true})
		search := query("topic", "t", "search", "records", "text", odd)
		requireLinksWork(t, h, search, query("list", "groups", "filter", odd))
		kit.Eq(t, "jobs", listJobs(t, eng, "q"), before)
		kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, false)
	})
}

// A queue's page names its Kafka clients, whose ids stay text.
func TestQueueShowsKafkaClients(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		killJobs(t, eng, "q", "t")
		remote := member.External{ID: odd, ClientID: "mailer", Host: "/127.0.0.1"}
		kit.Must(internals.Broker(eng).Queues().Queue("q").JoinExternal(t.Context(), queue.ExternalJoin{External: remote}))(t)
		shows(t, get(t, localPage(eng, nil), query("queue", "q")), "Workers", "mailer")
	})
}

func TestEmptyAndClosedEngine(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		requireLinksWork(t, h)
		shows(t, get(t, h, "?"), "No topic yet", "No queue yet", "No group yet")
		streamtest.CreateTopic(t, eng, "t", 2)
		killJobs(t, eng, "q", "t")
		requireLinksWork(t, h)
		for _, address := range []string{"?topic=x", "?group=x", "?queue=x", "?topic=t&partition=2&offset=0"} {
			kit.Eq(t, address, serve(t, h, request(t.Context(), http.MethodGet, address)).Code, http.StatusNotFound)
		}
		kit.Check(t, eng.Close())
		for _, address := range []string{"?", "?topic=t", "?group=g", "?queue=q", "?topic=t&search=records"} {
			kit.Eq(t, address, serve(t, h, request(t.Context(), http.MethodGet, address)).Code, 503)
		}
	})
}

// Damage takes away no screen but that of the damaged record. A search goes on behind it, and says so.
func TestDamagedPartitions(t *testing.T) {
	for name, harm := range map[string]func(testing.TB, *stream.Engine) func(){
		"bit":     func(t testing.TB, eng *stream.Engine) func() { return streamtest.FlipBit(t, eng, "t", 0, 1) },
		"offline": func(t testing.TB, eng *stream.Engine) func() { return streamtest.TakeOffline(t, eng, "t", 0) },
	} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			streamtest.CreateTopic(t, eng, "t", 2)
			p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
			for i := range int32(6) {
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Partition: i % 2, Value: []byte("v")}))(t)
			}
			killJobs(t, eng, "q", "t", "failed")
			joinGroup(t, eng, "g", "", "t")
			defer harm(t, eng)()
			h := localPage(eng, nil)
			for address, w := range crawl(t, h) {
				if w.Code >= 500 && !strings.Contains(address, "partition=0") {
					t.Errorf("%s, %s: status %d: %s", name, address, w.Code, w.Body)
				}
			}
			page := get(t, h, "?topic=t&search=records&text=v")
			kit.Eq(t, "warning", strings.Contains(page, "Not everything could be searched"), name == "bit")
			kit.Eq(t, name, len(find(rowLinks, page)), map[string]int{"bit": 5, "offline": 6}[name])
			shows(t, get(t, h, "?topic=t"), "1 · 2")
		})
	}
}

// Previous and Next step over markers and compacted offsets. An aborted record is shown, with a warning.
func TestGapsAndAbortedRecords(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{
			Cleanup: stream.CleanupCompact, SegmentBytes: 1 << 10, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}))
		for i := range 40 {
			streamtest.ProduceRecords(t, eng, "t", stream.Record{Key: fmt.Append(nil, min(i, 2)), Value: make([]byte, 600)})
		}
		time.Sleep(2 * time.Minute)
		txn := kit.Must(kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "x"}))(t).Begin(ctx))(t)
		kit.Must(txn.ProduceSync(ctx, &stream.Record{Topic: "t", Key: []byte("k"), Value: []byte("v")}))(t)
		kit.Check(t, txn.Abort(ctx))
		streamtest.ProduceRecords(t, eng, "t", stream.Record{Key: []byte("k")})
		h := localPage(eng, nil)
		requireLinksWork(t, h)
		const record = "?topic=t&partition=0&offset="
		shows(t, get(t, h, record+"9"), "offset 9 holds no record")
		kit.Eq(t, "download", serve(t, h, request(ctx, http.MethodGet, record+"9&download=value")).Code, 404)
		shows(t, get(t, h, record+"40"), "its transaction is aborted")
		shows(t, get(t, h, find(nextLinks, get(t, h, record+"40"))[0]), "Offset 42", "has no value")
		shows(t, get(t, h, "?topic=t&partition=0&previous=42"), "Offset 40")
		shows(t, get(t, h, "?topic=t&partition=0&previous=30"), "Offset 1<")
		kit.Eq(t, "warning", strings.Contains(get(t, h, record+"42"), "aborted"), false)
	})
}

// A link to an offset without a record leads to the nearest record, or else to the empty partition.
func TestLinksBeyondTheRecords(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.Produce(t, eng, "t", numbered(4)...)
		deleteBefore := func(offset int64) {
			kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{{Topic: "t"}: offset}))
		}
		deleteBefore(2)
		h := localPage(eng, nil)
		const partition = "?topic=t&partition=0"
		next := find(nextLinks, get(t, h, partition+"&offset=3&as=hex"))[0]
		shows(t, get(t, h, next), "Offset 3", "this is the last one", `class="hex"`)
		shows(t, get(t, h, partition+"&offset=99"), "Offset 3", "this is the last one")
		shows(t, get(t, h, partition+"&previous=2"), "Offset 2", "this is the first one")
		shows(t, get(t, h, partition+"&offset=0"), "Offset 2", "has been removed")
		deleteBefore(4)
		kit.Eq(t, "without records", serve(t, h, request(t.Context(), http.MethodGet, next)).Header().Get("Location"), partition)
	})
}

// A queue or a group can outlast the topic that it links to.
func TestLinksAfterATopicIsDeleted(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.Produce(t, eng, "t", numbered(3)...)
		killJobs(t, eng, "q", "t", "failed")
		joinGroup(t, eng, "g", "", "t")
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "t"))
		requireLinksWork(t, localPage(eng, &web.Options{AllowChanges: true}))
	})
}

func requireEachOnce(t *testing.T, what string, rows []string, want int) {
	t.Helper()
	slices.Sort(rows)
	kit.Eq(t, what+": rows, and different ones", []int{len(rows), len(slices.Compact(rows))}, []int{want, want})
}

func TestPagesReachEachRowOnce(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		const rows = 51
		streamtest.CreateTopic(t, eng, "wide", rows)
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.Produce(t, eng, "t", numbered(2*rows)...)
		streamtest.Produce(t, eng, "wide", "v")
		killJobs(t, eng, "q", "t", numbered(rows)...)
		joinGroup(t, eng, "g", "", "wide")
		for i := range rows {
			name := strconv.Itoa(i)
			streamtest.CreateTopic(t, eng, "more"+name, 1)
			killJobs(t, eng, "queue"+name, "more0")
			kit.Check(t, eng.Admin().SetOffsets(t.Context(), "group"+name, stream.Offsets{{Topic: "t"}: {Offset: 1}}))
		}
		h := localPage(eng, nil)
		tableRows := regexp.MustCompile(`<th><a href="([^"]*)"`)
		partitionRows := regexp.MustCompile(`aria-label="Partition (\d+)"`)
		jobRows := regexp.MustCompile(`">(t-0 · \d+)</a>`)
		for address, pattern := range map[string]*regexp.Regexp{
			"?list=topics&filter=more": tableRows, "?list=groups&filter=group": tableRows,
			"?list=queues&filter=queue": tableRows, "?group=g": tableRows, "?topic=wide": partitionRows,
			"?queue=q&state=dead": jobRows, "?queue=q&state=ready": jobRows,
		} {
			requireEachOnce(t, address, collect(t, h, address, pattern), rows)
		}
		for _, address := range []string{"?topic=t&partition=0", "?topic=t&search=records&text=VALUE"} {
			requireEachOnce(t, address, collect(t, h, address, rowLinks), 2*rows)
		}
	})
}

// Each button asks first, says how many jobs it hits, and then changes those and no others.
func TestChangesHitTheirSelection(t *testing.T) {
	for _, c := range []struct{ button, question, want string }{
		{`change=cancel.*error=no|error=no.*change=cancel`, "2 jobs", "[1 dead 3 ready]"},
		{`change=run.*error=.*evil|error=.*evil.*change=run`, "1 job", "[0 dead 1 ready 2 dead 3 ready]"},
		{`change=cancel.*offset=0|offset=0.*change=cancel`, "t-0 at 0", "[1 dead 2 dead 3 ready]"},
		{`^\?(queue=q&state=dead&change=cancel|change=cancel&queue=q&state=dead)$`, "3 jobs", "[3 ready]"},
		{`change=pause`, "Pause", "[0 dead 1 dead 2 dead 3 ready]"},
	} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			streamtest.CreateTopic(t, eng, "t", 1)
			streamtest.Produce(t, eng, "t", numbered(4)...)
			killJobs(t, eng, "q", "t", "no user 1001", "evil \x1b\u202e", "no user 2002")
			h := localPage(eng, &web.Options{AllowChanges: true})
			addresses := find(links, get(t, h, "?queue=q&state=dead"))
			at := slices.IndexFunc(addresses, regexp.MustCompile(c.button).MatchString)
			if at < 0 {
				t.Fatalf("%s is not among %q", c.button, addresses)
			}
			question := get(t, h, addresses[at])
			shows(t, find(titles, question)[0], c.question)
			r := answerTo(t.Context(), question)
			r.Header.Set("Sec-Fetch-Site", "same-origin")
			w := serve(t, h, r)
			kit.Eq(t, "status", w.Code, http.StatusSeeOther)
			shows(t, get(t, h, w.Header().Get("Location")), `id="outcome"`)
			kit.Eq(t, c.button, fmt.Sprint(listJobs(t, eng, "q")), c.want)
			kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, c.question == "Pause")
		})
	}
}

// Charts begin with the first visit and forget what is older than five minutes.
func TestChartsAndRefresh(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.Produce(t, eng, "t", numbered(99)...)
		h := localPage(eng, nil)
		shows(t, get(t, h, "?"), "grows while the page is open", `data-refresh="1000"`)
		time.Sleep(2 * time.Second)
		streamtest.Produce(t, eng, "t", numbered(14)...)
		page := get(t, h, "?")
		shows(t, page, `"figure">7`)
		kit.Eq(t, "NaN", strings.Contains(page, "NaN"), false)
		time.Sleep(6 * time.Minute)
		shows(t, get(t, h, "?"), "grows while the page is open")

		slow := localPage(eng, &web.Options{Hide: func(*stream.Record) { time.Sleep(2 * time.Millisecond) }})
		shows(t, get(t, slow, "?topic=t"), `data-refresh="3000"`) // the first answer may have opened logs
		refresh := request(t.Context(), http.MethodGet, "?topic=t")
		refresh.Header.Set("Runnel-Refresh", "tail")
		shows(t, serve(t, slow, refresh).Body.String(), `data-refresh="5100"`)
	})
}

// No address makes the page panic, fail, or show its input as markup.
func FuzzQuery(f *testing.F) {
	bases := []string{
		"", "list=topics", "topic=t", "topic=t&partition=0", "topic=t&partition=0&offset=1", "topic=t&search=records",
		"group=%22%5C%22..%5C%22%22", "queue=q", "queue=q&state=dead", "queue=q&search=jobs", "queue=q&change=cancel",
		"queue=q&job=t&partition=0&offset=0", "queue=q&job=t&partition=0&offset=0&change=signal", "find=t", "schedule=s",
		"list=processors", "processor=shop", "processor=shop&table=totals", "processor=shop&records=late",
	}
	names := strings.Fields("list filter topic partition offset previous next before page members as search text key " +
		"since from group queue state id error change done jobs asset job name message undo find schedule scheduler " +
		"processor table kind records skip load error-text back asked repeat")
	values := []string{
		odd, "-1", "9223372036854775807", "-9223372036854775808", "2147483647", `"`,
		"9223372036854775807,16,-1,9223372036854775807,-1", "0,1,-1,9223372036854775807,-1", "-1 -1 0 -1 t", "9223372036854775807 0 0 0 t",
	}
	for i, base := range bases {
		for j, name := range names {
			for k, value := range values {
				if (i+j+k)%kit.OneIn(12, 1) == 0 {
					f.Add(query(name, value) + "&" + base)
				}
			}
		}
	}
	for _, name := range names {
		f.Add(name)
		for _, base := range bases[:kit.Size(0, len(bases))] {
			f.Add(name + "&" + base)
		}
	}
	eng := streamtest.New(f)
	fillOddly(f, eng)
	sell(f, eng, sale{Customer: "ann", Second: 3600}, sale{Customer: "ann", Second: 1})
	runShop(f, eng)
	h := localPage(eng, &web.Options{AllowChanges: true})
	f.Fuzz(func(t *testing.T, address string) {
		if w := serve(t, h, request(t.Context(), http.MethodGet, address)); w.Code >= 500 {
			t.Fatalf("%q: status %d: %s", address, w.Code, w.Body)
		}
	})
}
