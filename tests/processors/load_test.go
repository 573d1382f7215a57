//go:build linux

package processors

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// These are the meter's types and settings.
type (
	event struct {
		ID, Customer string
		Amount       int64
		At           time.Time
	}
	plan struct{ HourlyQuota, CentsEach int64 }
	line struct {
		Customer      string
		Hour          time.Time
		Amount, Cents int64
	}
)

const grace = 5 * time.Minute

const (
	senders       = 4
	senderPause   = 20 * time.Millisecond
	eventsPerHour = 600 // so the meter remembers an id for longer than an instance is frozen
	customers     = 20
	// requestTime is how long a sender waits, before it sends the same body to another instance.
	requestTime = 2 * time.Second
)

// planOf gives quotas that about half of the hours cross. The customer 0 has no plan.
func planOf(customer string) (_ plan, ok bool) {
	n, err := strconv.ParseInt(strings.TrimPrefix(customer, "c"), 10, 64)
	return plan{HourlyQuota: 100 + 5*n, CentsEach: n}, err == nil && n > 0
}

// load sends events to whichever instance answers.
type load struct {
	site      *site
	firstHour time.Time
	count     atomic.Int64
	probes    int64 // of each shard
	// acknowledged has the bodies that have got status 200.
	acknowledged sync.Map

	isOver  atomic.Bool
	senders sync.WaitGroup
}

func startLoad(s *site) *load {
	l := &load{site: s, firstHour: time.Now().UTC().AddDate(-1, 0, 0).Truncate(time.Hour)}
	for n := 1; n < customers; n++ {
		customer := fmt.Sprint("c", n)
		p, _ := planOf(customer)
		l.send(http.MethodPut, "/plans/"+customer, l.encode(p))
	}
	for range senders {
		random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
		l.senders.Go(func() {
			for !l.isOver.Load() && kit.Pause(s.Context(), senderPause) {
				l.sendEvent(random)
			}
		})
	}
	s.Cleanup(l.senders.Wait)
	return l
}

// timeOf is between the minutes 10 and 40 of an hour. So no window closes if the meter's clock goes on by itself during an outage.
func (l *load) timeOf(n int64) time.Time {
	hours, rest := time.Duration(n/eventsPerHour), time.Duration(n%eventsPerHour)
	return l.firstHour.Add(hours*time.Hour + 10*time.Minute + rest*30*time.Minute/eventsPerHour)
}

// sendEvent sends one event in ten twice. One in a hundred is late, one is unreadable, and the meter rejects one.
func (l *load) sendEvent(random *rand.Rand) {
	n := l.count.Add(1)
	e := event{fmt.Sprint("e", n), fmt.Sprint("c", random.IntN(customers)), 1 + random.Int64N(9), l.timeOf(n)}
	switch random.IntN(100) {
	case 0:
		e.At = e.At.Add(-time.Hour)
	case 1:
		l.post("unreadable " + e.ID)
		return
	case 2:
		e.Amount = 0
		e.At = l.firstHour
	}
	l.post(l.encode(e))
	if random.IntN(10) == 0 {
		l.post(l.encode(e))
	}
}

func (l *load) encode(value any) string {
	encoded, _ := json.Marshal(value) // the types above always encode
	return string(encoded)
}

func (l *load) post(body string) {
	l.send(http.MethodPost, "/events", body)
	l.acknowledged.Store(body, true)
}

// send tries the instances in turn, until one answers with status 200.
func (l *load) send(method, path, body string) {
	ctx, cancel := context.WithTimeout(l.site.Context(), hangTime)
	defer cancel()
	for turn := rand.IntN(len(l.site.instances)); ; turn++ {
		_, err := l.site.instances[turn%len(l.site.instances)].Load().request(ctx, method, path, body)
		if err == nil {
			return
		}
		if !kit.Pause(ctx, senderPause) {
			if l.site.Context().Err() == nil {
				l.site.Errorf("%s %s: %v", method, path, err)
			}
			return
		}
	}
}

func (in *instance) request(ctx context.Context, method, path, body string) ([]byte, error) {
	url := in.url.Load()
	if url == nil || in.hasExited.Load() {
		return nil, fmt.Errorf("%s does not listen", in.name)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, *url+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, answer)
	}
	return answer, err
}

func (in *instance) total(customer string) (int64, error) {
	answer, err := in.request(in.site.Context(), http.MethodGet, "/usage/"+customer, "")
	if err != nil {
		return 0, err
	}
	var usage struct{ Total int64 }
	err = json.Unmarshal(answer, &usage)
	return usage.Total, err
}

// probers returns a customer of each shard. Their only events are probes.
func (s *site) probers() (names []string) {
	for n := 0; len(names) < s.shards; n++ {
		if name := fmt.Sprint("probe", n); shardOf(name, s.shards) == len(names) {
			names = append(names, name)
		}
	}
	return names
}

// probe sends an instance a new event for each shard, and waits until the instance shows them. So each has an owner at work by then.
func (l *load) probe(in *instance) { l.probeAt(in, l.timeOf(l.count.Load())) }

func (l *load) probeAt(in *instance, at time.Time) {
	l.probes++
	for _, customer := range l.site.probers() {
		body := l.encode(event{fmt.Sprint(customer, "-", l.probes), customer, 1, at})
		kit.Await(l.site, hangTime, in.name+" takes a new event", func() bool {
			in.requireAlive()
			_, err := in.request(l.site.Context(), http.MethodPost, "/events", body)
			return err == nil
		})
		l.acknowledged.Store(body, true)
	}
	l.awaitProbes(in)
}

// awaitProbes waits until an instance shows all probes so far.
func (l *load) awaitProbes(in *instance) {
	for shard, customer := range l.site.probers() {
		l.site.awaitProgress(fmt.Sprint(in.name, " shows a new event of shard ", shard), func() bool {
			in.requireAlive()
			total, err := in.total(customer)
			return err == nil && total >= l.probes
		})
	}
}

// awaitWork waits until all instances are up to date, and then for up to an hour of events.
func (l *load) awaitWork() {
	for place := range l.site.instances {
		l.probe(l.site.instances[place].Load())
	}
	goal := l.count.Load() + 100 + l.site.random.Int64N(eventsPerHour-100)
	kit.Await(l.site, hangTime, "further events", func() bool { return l.count.Load() >= goal })
}

// end stops the senders, and closes all their hours. It returns when all instances show that.
func (l *load) end() {
	l.isOver.Store(true)
	l.senders.Wait()
	for place := range l.site.instances {
		l.probeAt(l.site.instances[place].Load(), l.timeOf(l.count.Load()+eventsPerHour))
	}
	for place := range l.site.instances {
		l.awaitProbes(l.site.instances[place].Load())
	}
}
