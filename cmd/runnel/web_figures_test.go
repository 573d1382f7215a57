package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/web"
)

// After each step of a random history, the page, the command, Explain, Admin.Groups and the metrics all show the figures of a model.
func TestFiguresAgree(t *testing.T) {
	kit.Slow(t)
	random := kit.Rand(t)
	for round := range kit.Rounds(3, 40) {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			h := newHistory(t, random)
			steps := []func(){h.produce, h.produce, h.addPartition, h.reset, h.subscribe, h.assign, h.enqueue, h.work}
			for range 25 {
				steps[random.IntN(len(steps))]()
				for name, g := range h.groups {
					h.checkLag(name, g.lag(h.ends))
				}
				h.checkJobs()
			}
		})
	}
}

// history is an engine with a topic for groups and a queue, and a model of both.
type history struct {
	*fixture
	random *rand.Rand
	queue  stream.Queue

	ends   []int64 // by partition
	groups map[string]*modelGroup
	jobs   jobCounts
}

type modelGroup struct {
	offsets       map[int]int64
	hasSubscribed bool
	assigned      map[int]bool // the partitions in which a consumer with Assign has committed since the group was placed
}

type jobCounts struct{ Ready, InWork, Retrying, Dead int64 }

func (g *modelGroup) lag(ends []int64) (records int64) {
	for partition, end := range ends {
		if offset, isCommitted := g.offsets[partition]; isCommitted || g.hasSubscribed || len(g.assigned) == 0 {
			records += end - offset
		}
	}
	return records
}

func newHistory(t *testing.T, random *rand.Rand) *history {
	h := &history{fixture: newFixture(t, socket, nil), random: random, ends: make([]int64, 3), groups: map[string]*modelGroup{}}
	t.Cleanup(func() { clockLags.Delete(t) })
	kit.Check(t, h.engine.Admin().CreateTopic(t.Context(), "events", stream.TopicConfig{Partitions: len(h.ends)}))
	kit.Check(t, h.engine.Admin().CreateTopic(t.Context(), "jobs", stream.TopicConfig{DeleteFinished: true}))
	h.queue = kit.Must(h.engine.NewQueue(t.Context(), stream.QueueConfig{Group: "mail", Topics: []string{"jobs"}, Lease: time.Hour}))(t)
	return h
}

// group returns one of a few groups. It moves the clock, so that each change of a group has a time of its own.
func (h *history) group() (string, *modelGroup) {
	value, _ := clockLags.Load(h.t)
	lag, _ := value.(time.Duration)
	clockLags.Store(h.t, lag-time.Millisecond)

	name := fmt.Sprint("g", h.random.IntN(3))
	if h.groups[name] == nil {
		h.groups[name] = &modelGroup{offsets: map[int]int64{}, assigned: map[int]bool{}}
	}
	return name, h.groups[name]
}

// place returns an offset in some partition.
func (h *history) place(g *modelGroup) (stream.TopicPartition, stream.Offsets) {
	partition := h.random.IntN(len(h.ends))
	g.offsets[partition] = h.random.Int64N(h.ends[partition] + 1)
	tp := stream.TopicPartition{Topic: "events", Partition: int32(partition)}
	return tp, stream.Offsets{tp: {Offset: g.offsets[partition]}}
}

func (h *history) write(topic string, partition int) (records int64) {
	ctx := h.t.Context()
	p := kit.Must(h.engine.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(h.t)
	records = 1 + h.random.Int64N(20)
	record := stream.Record{Topic: topic, Partition: int32(partition), Value: []byte("v")}
	kit.Must(p.ProduceAll(ctx, slices.Repeat([]stream.Record{record}, int(records)), nil))(h.t)
	kit.Check(h.t, p.Close(ctx))
	return records
}

func (h *history) produce() {
	partition := h.random.IntN(len(h.ends))
	h.ends[partition] += h.write("events", partition)
}

func (h *history) addPartition() {
	h.ends = append(h.ends, 0)
	kit.Check(h.t, h.engine.Admin().AddPartitions(h.t.Context(), "events", len(h.ends)))
}

func (h *history) reset() {
	name, g := h.group()
	tp, offsets := h.place(g)
	if !g.assigned[int(tp.Partition)] {
		clear(g.assigned)
	}
	kit.Check(h.t, h.engine.Admin().SetOffsets(h.t.Context(), name, offsets))
}

func (h *history) subscribe() {
	name, g := h.group()
	g.hasSubscribed = true
	config := stream.ConsumerConfig{Group: name, Topics: []string{"events"}, ManualCommit: true, Reset: stream.ResetEarliest}
	c := kit.Must(h.engine.NewConsumer(h.t.Context(), config))(h.t)
	_, offsets := h.place(g)
	kit.Check(h.t, c.Close(h.t.Context()))
	kit.Check(h.t, h.engine.Admin().SetOffsets(h.t.Context(), name, offsets))
}

func (h *history) assign() {
	name, g := h.group()
	c := kit.Must(h.engine.NewConsumer(h.t.Context(), stream.ConsumerConfig{Group: name, ManualCommit: true}))(h.t)
	tp, offsets := h.place(g)
	g.assigned[int(tp.Partition)] = true
	kit.Check(h.t, c.Assign(tp))
	kit.Check(h.t, c.CommitOffsets(h.t.Context(), offsets))
	kit.Check(h.t, c.Close(h.t.Context()))
}

func (h *history) enqueue() { h.jobs.Ready += h.write("jobs", 0) }

func (h *history) work() {
	ctx := h.t.Context()
	for range min(h.jobs.Ready, 4) {
		job := kit.Must(h.queue.Receive(ctx, 1))(h.t)
		h.jobs.Ready--
		switch h.random.IntN(4) {
		case 0:
			kit.Check(h.t, h.queue.Accept(ctx, job...))
		case 1:
			kit.Check(h.t, h.queue.Release(ctx, time.Hour, job...))
			h.jobs.Retrying++
		case 2:
			kit.Check(h.t, h.queue.Reject(ctx, errors.New("no"), job...))
			h.jobs.Dead++
		default:
			h.jobs.InWork++
		}
	}
}

var markup = regexp.MustCompile(`(<[^>]*>|\s)+`)

// page returns the words of a screen. Each call has a handler of its own, so that no figure is cached.
func (h *history) page(address string) string {
	handler := web.Handler(h.engine, &web.Options{Authenticate: func(http.ResponseWriter, *http.Request) bool { return true }})
	r := httptest.NewRequestWithContext(h.t.Context(), http.MethodGet, "http://localhost/"+address, nil)
	r.RemoteAddr = "127.0.0.1:5000"
	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	kit.Eq(h.t, address, w.Code, http.StatusOK)
	return html.UnescapeString(markup.ReplaceAllString(w.Body.String(), " "))
}

func (h *history) output(command string) string {
	out, notes, status := h.run(command, "")
	kit.Eq(h.t, command+": "+notes, status, 0)
	return out
}

// sumOf adds up the numbers that the pattern's group matches in a text.
func (h *history) sumOf(pattern, text string) (sum int64) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		sum += kit.Must(strconv.ParseInt(strings.ReplaceAll(match[1], ",", ""), 10, 64))(h.t)
	}
	return sum
}

func (h *history) checkLag(group string, want int64) {
	var described int64
	for _, lag := range kit.Must(h.engine.Admin().Groups(h.t.Context(), group))(h.t)[0].Lag {
		described += lag.Records
	}
	explained := fmt.Sprint(kit.Must(h.engine.Admin().Explain(h.t.Context(), group))(h.t))
	row := group + ` no members ([\d,]+)`
	for source, got := range map[string]int64{
		"Admin.Groups":     described,
		"Explain":          h.sumOf(`(\d+) records wait`, explained),
		"the metrics":      h.engine.Metrics().Groups[group].Lag,
		"the command":      h.sumOf(group+` +Empty +0 +(\d+)`, h.output("groups $DIR")),
		"the overview":     h.sumOf(row, h.page("?")),
		"the list":         h.sumOf(row, h.page("?list=groups")),
		"the group's page": h.sumOf(`Lag ([\d,]+) records behind`, h.page("?group="+group)),
	} {
		kit.Eq(h.t, fmt.Sprintf("the lag of %s %+v at the ends %v, by %s", group, h.groups[group], h.ends, source), got, want)
	}
}

func (h *history) checkJobs() {
	t, want := h.t, h.jobs
	ofStats := func(s stream.QueueStats) jobCounts { return jobCounts{s.Ready, s.InWork, s.Waiting, s.Dead} }
	kit.Eq(t, "Admin.Groups", ofStats(kit.Must(h.engine.Admin().Groups(t.Context(), "mail"))(t)[0].Queue.QueueStats), want)
	kit.Eq(t, "the metrics", ofStats(h.engine.Metrics().Queues["mail"].QueueStats), want)

	var q ops.Queue
	kit.Check(t, json.Unmarshal([]byte(h.output("queues $DIR --json")), &q))
	kit.Eq(t, "the command", jobCounts{q.Ready, q.InWork, q.Waiting, q.Dead}, want)

	// Where the text of a command says "open", it means jobs.
	open := want.Ready + want.InWork + want.Retrying
	explained := h.output("queues explain $DIR")
	inExplanation := func(state string) int64 { return h.sumOf(`(\d+) `+state, explained) }
	kit.Eq(t, explained, jobCounts{inExplanation("ready"), inExplanation("in work"), inExplanation("retrying"), inExplanation("dead")}, want)
	kit.Eq(t, explained, inExplanation("open"), 0)
	kit.Eq(t, "the column OPEN", h.sumOf(`^QUEUE +OPEN .*\nmail +(\d+)`, h.output("queues $DIR")), open)
	kit.Eq(t, "the line open", h.sumOf(`\n +open +(\d+)`, h.output("queues describe $DIR")), open)

	overview := h.page("?")
	kit.Eq(t, "the backlog", h.sumOf(`mail running ([\d,]+)`, overview), open)
	kit.Eq(t, "the dead jobs", h.sumOf(`Dead jobs ([\d,]+)`, overview), want.Dead)
	kit.Eq(t, "the retrying jobs", h.sumOf(`Health ([\d,]+) jobs? retrying`, overview), want.Retrying)
	kit.Eq(t, "is healthy", strings.Contains(overview, "Healthy"), want.Retrying == 0)
}
