package keeper_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// service is three instances that work on jobs with ids, keys and due times. It checks each start of a job.
type service struct {
	*site
	random    *rand.Rand
	instances [3]*instance
	closing   sync.WaitGroup

	mu       sync.Mutex
	due      map[string]time.Time // by id
	runs     map[string]int
	finished map[string]bool            // Finish has returned nil
	holders  map[string]context.Context // of the handler that runs, by key
}

func newService(s *site, seed uint64) *service {
	v := &service{
		site: s, random: rand.New(rand.NewPCG(seed, 0)),
		due: map[string]time.Time{}, runs: map[string]int{}, finished: map[string]bool{}, holders: map[string]context.Context{},
	}
	for i := range v.instances {
		v.replace(i)
	}
	return v
}

// replace starts a new instance, and then stops the old one.
func (v *service) replace(i int) {
	old := v.instances[i]
	v.instances[i] = v.connect()
	q := v.instances[i].queue(stream.QueueConfig{
		Workers: 3, PerKey: 1, MaxAttempts: -1, Lease: 12 * time.Second, DedupWindow: 24 * time.Hour,
		Backoff: func(int) time.Duration { return time.Second },
	})
	go q.Run(context.Background(), v.handle)
	if old != nil {
		v.closing.Go(func() { _ = old.Close() })
	}
}

func (v *service) handle(ctx context.Context, d *stream.Delivery) error {
	time.Sleep(time.Microsecond) // a lease that runs out at this instant has ended its handler's context by then
	n, _ := strconv.Atoi(d.ID)
	v.noteStart(ctx, d)
	kit.Pause(ctx, time.Duration(n*7919%6000+1)*time.Millisecond)
	v.mu.Lock()
	if v.holders[string(d.Key)] == ctx {
		delete(v.holders, string(d.Key))
	}
	v.mu.Unlock()
	if n%2 == 0 {
		return ctx.Err()
	}

	err := d.Finish(ctx, nil, stream.Record{Topic: "out", Value: []byte(d.ID)})
	v.mu.Lock()
	defer v.mu.Unlock()
	v.finished[d.ID] = v.finished[d.ID] || err == nil
	return err
}

func (v *service) noteStart(ctx context.Context, d *stream.Delivery) {
	v.mu.Lock()
	defer v.mu.Unlock()
	switch holder := v.holders[string(d.Key)]; {
	case time.Now().Before(v.due[d.ID]):
		v.Errorf("G8: job %s is early", d.ID)
	case v.finished[d.ID]:
		v.Errorf("G14: job %s runs after its Finish", d.ID)
	case holder != nil && holder.Err() == nil:
		v.Errorf("G9: job %s runs beside another of its key", d.ID)
	}
	v.holders[string(d.Key)] = ctx
	v.runs[d.ID]++
}

// load enqueues a few jobs and a duplicate, and lets some time pass.
func (v *service) load() {
	for range 4 {
		due := time.Now().Add(v.upTo(5 * time.Second))
		v.mu.Lock()
		id := strconv.Itoa(len(v.due))
		v.due[id] = due
		v.mu.Unlock()
		v.enqueue(id, strconv.Itoa(v.random.IntN(5)), stream.NotBefore(due))
	}
	v.enqueue(strconv.Itoa(v.random.IntN(len(v.due))), "duplicate")
	time.Sleep(v.upTo(4 * time.Second))
}

func (v *service) upTo(d time.Duration) time.Duration {
	return time.Duration(v.random.Int64N(int64(d)))
}

func (v *service) disturb() {
	i := v.random.IntN(len(v.instances))
	if keeper := slices.Index(v.instances[:], v.keeper.Load()); keeper >= 0 && v.random.IntN(2) == 0 {
		i = keeper
	}
	in := v.instances[i]
	switch kind := v.random.IntN(7); kind {
	case 0: // a kill
		in.isCutOff.Store(true)
		v.replace(i)
	case 1, 2:
		in.isCutOff.Store(kind == 1)
		in.losesReplies.Store(true)
		time.Sleep(v.upTo(20 * time.Second))
		in.reconnect()
	case 3:
		v.restart(v.stop, 15*time.Second)
	case 4:
		v.restart(v.cutPower, 15*time.Second)
	case 5:
		if v.store != nil {
			v.restart(v.loseMachine, time.Second)
		} else {
			in.reconnect()
		}
	case 6:
		in.freeze(v.upTo(20 * time.Second))
	}
}

func (v *service) restart(stop func(), longest time.Duration) {
	stop()
	time.Sleep(v.upTo(longest))
	v.start()
}

// check waits for all jobs. Those that call Finish must have produced their record once.
func (v *service) check() {
	ctx, cancel := context.WithTimeout(v.Context(), time.Hour)
	defer cancel()
	var want []string
	for n := range len(v.due) {
		id := strconv.Itoa(n)
		kit.Eq(v, "G1: outcome of "+id, kit.Must(v.instances[0].jobs().Wait(ctx, id))(v).Outcome, stream.JobAccepted)
		if n%2 == 1 {
			want = append(want, id)
		}
	}
	slices.Sort(want)
	kit.Eq(v, "G14: output", slices.Sorted(slices.Values(v.output())), want)
	kit.Check(v, internals.Broker(v.queueEngine()).Queues().Queue("q").CheckInvariants())
	kit.Check(v, errors.Join(v.instances[0].Close(), v.instances[1].Close(), v.instances[2].Close()))
	v.closing.Wait()
	kit.Eq(v, "G1: jobs that have run", len(v.runs), len(v.due))
}

// Under kills, freezes, cut networks, lost replies, restarts, power cuts and lost machines, no job is lost or early, none runs after
// its Finish, and no key has two handlers whose leases hold (G1, G8, G9, G10, G14).
func TestWorkersAsAModel(t *testing.T) {
	first := kit.Seed(t)
	for round := range uint64(kit.Rounds(3, 21)) {
		seed := first + round
		s := &site{isKafka: seed%3 == 1}
		if seed%3 == 0 {
			s.store = memstore.New()
		}
		t.Run("seed "+strconv.FormatUint(seed, 10), func(t *testing.T) {
			s.run(t, func(s *site) {
				v := newService(s, seed)
				for range 20 {
					v.load()
					v.disturb()
				}
				v.check()
			})
		})
	}
}

// In 20 rolling deploys of the workers and the server, no job runs twice.
func TestRollingDeploys(t *testing.T) {
	seed := kit.Seed(t)
	onSite(t, func(s *site) {
		v := newService(s, seed)
		for range 20 {
			for i := range v.instances {
				v.load()
				v.replace(i)
			}
			v.restart(v.stop, 2*time.Second)
		}
		v.check()
		for id, runs := range v.runs {
			kit.Eq(s, "runs of "+id, runs, 1)
		}
	})
}

// On Kafka, each of the deploys moves the queue to another instance.
func TestRollingDeploysOnKafka(t *testing.T) {
	seed := kit.Seed(t)
	(&site{isKafka: true}).run(t, func(s *site) {
		v := newService(s, seed)
		deploys := kit.Rounds(4, 20)
		for range deploys {
			for i := range v.instances {
				v.load()
				v.replace(i)
			}
		}
		v.check()
		kit.Eq(s, "the keeper has changed", s.terms.Load() > int64(deploys/2), true)
		for id, runs := range v.runs {
			kit.Eq(s, "runs of "+id, runs, 1)
		}
	})
}
