//go:build linux

package processors

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// With a standby on Kafka, the meter's totals, invoice lines, jobs, late records and dead letters are exact, while its owner is killed,
// frozen until it is replaced, and deployed, and while a broker is killed.
//
// It has three brokers. After a kill, a lone broker of Kafka 4.4 can end a transaction without its markers, since its partitions have
// no leader for a moment. That transaction then hangs, and so do all its readers.
func TestMeterOnKafka(t *testing.T) { disturbMeterOnKafka(t, 2, 1) }

// The same holds for four shards on three instances. Each instance answers for each customer, also without a copy of that shard.
func TestShardedMeterOnKafka(t *testing.T) { disturbMeterOnKafka(t, 3, 4) }

func disturbMeterOnKafka(t *testing.T, instances, shards int) {
	kafka := startKafka(t, 3)
	s := newSite(t, kafka, instances, shards)
	l := startLoad(s)
	pauses := pauses{}
	for round := range kit.Rounds(6, 30) {
		l.awaitWork()
		owner := s.owner.Load()
		other := s.instances[(owner.place+1)%instances].Load()
		began := time.Now()
		switch round % 6 {
		case 0, 3:
			owner.kill()
			l.probe(other)
			pauses.add("a kill of the owner", began)
			s.restart(owner)
		case 1:
			owner.signal(syscall.SIGSTOP)
			l.probe(other)
			pauses.add("a freeze of the owner", began)
			owner.signal(syscall.SIGCONT)
		case 2:
			s.killBroker(leaderOfState)
			l.probe(other)
			pauses.add("a kill of the state topic's leader", began)
		case 4:
			owner.stop()
			l.probe(other)
			pauses.add("SIGTERM to the owner", began)
			s.restart(owner)
		case 5:
			s.killBroker(coordinatorOfTransactions)
			owner.kill()
			l.probe(other)
			pauses.add("a kill of the owner and its transaction coordinator", began)
			s.restart(owner)
		}
		s.reviveBrokers()
	}
	pauses.log(t)
	l.check(func() stream.Client { return connect(t, kafka) })
}

// With the engine in its own process, the meter's results are as exact under kill -9.
func TestMeterEmbedded(t *testing.T) { killEmbeddedMeter(t, 1) }

func TestShardedMeterEmbedded(t *testing.T) { killEmbeddedMeter(t, 4) }

func killEmbeddedMeter(t *testing.T, shards int) {
	skipUnlessWanted(t)
	s := newSite(t, nil, 1, shards)
	l := startLoad(s)
	pauses := pauses{}
	for range kit.Rounds(6, 60) {
		l.awaitWork()
		old := s.instances[0].Load()
		began := time.Now()
		old.kill()
		l.probe(s.restart(old))
		pauses.add("a kill and a restart", began)
	}
	pauses.log(t)
	l.check(func() stream.Client {
		engine := kit.Must(stream.Open(filepath.Join(s.dirOf(0), "log"), nil))(t)
		t.Cleanup(func() { kit.Check(t, engine.Close()) })
		return engine
	})
}

// pauses has the times from a disturbance until a new event was counted in each shard, by its kind.
type pauses map[string][]time.Duration

func (p pauses) add(kind string, began time.Time) {
	p[kind] = append(p[kind], time.Since(began).Round(10*time.Millisecond))
}

func (p pauses) log(t *testing.T) {
	for _, kind := range slices.Sorted(maps.Keys(p)) {
		t.Logf("from %s until a new event is counted: %v", kind, slices.Sorted(slices.Values(p[kind])))
	}
}

// check ends the load and the instances, and compares their results with the oracle's. It calls open once they have ended.
func (l *load) check(open func() stream.Client) {
	s := l.site
	l.awaitWork()
	l.end()
	shown := make([]map[string]int64, len(s.instances))
	for place := range s.instances {
		shown[place] = s.instances[place].Load().totals()
	}
	for place := range s.instances {
		s.instances[place].Load().stop()
	}

	client := open()
	input := handledInput(s.T, client)
	for _, r := range input {
		l.acknowledged.Delete(string(r.Value))
	}
	for body := range l.acknowledged.Range {
		s.Fatalf("%q has got status 200, and has not been handled", body)
	}
	got, want := readBooks(s.T, client), replay(input, s.shards)
	for _, totals := range shown {
		kit.Eq(s, "totals", totals, want.totals)
	}
	requireSame(s.T, "invoice lines", got.lines, want.lines)
	requireSame(s.T, "jobs", got.notices, want.notices)
	requireSame(s.T, "late records", got.late, want.late)
	requireSame(s.T, "dead letters", got.dead, want.dead)
	s.Logf("%d records of %d events; %d invoice lines, %d jobs with %d runs, %d late records, %d dead letters; %d processes",
		len(input), l.count.Load()+l.probes*int64(s.shards), len(got.lines), len(got.notices), s.warnings.Load(),
		len(got.late), len(got.dead), s.launched)
}

// totals returns those of all customers.
func (in *instance) totals() map[string]int64 {
	names := in.site.probers()
	for n := range customers {
		names = append(names, fmt.Sprint("c", n))
	}
	totals := map[string]int64{}
	for _, customer := range names {
		kit.Await(in.site, hangTime, "the total of "+customer, func() bool {
			total, err := in.total(customer)
			totals[customer] = total
			return err == nil
		})
	}
	return totals
}
