package elected_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// openQueues opens the queues "q0" and so on, one after the other.
func (in *instance) openQueues(n int) {
	for i := range n {
		becomeWorker(kit.Must(in.NewQueue(in.rig.ctx, stream.QueueConfig{Group: fmt.Sprint("q", i), Topics: []string{"jobs"}}))(in.rig))
	}
}

// loads returns how many queues each instance keeps, sorted.
func (r *rig) loads(instances ...*instance) []int {
	loads := make([]int, len(instances))
	for _, keeper := range r.keepers.Range {
		loads[slices.Index(instances, keeper.(*instance))]++
	}
	slices.Sort(loads)
	return loads
}

func TestQueuesAreSpread(t *testing.T) {
	withRig(t, func(r *rig) {
		queues := kit.Size(6, 15)
		settle := func() { time.Sleep(15*time.Second + time.Duration(queues)*2*time.Second) }
		instances := []*instance{r.connect(), r.connect(), r.connect()}
		for _, in := range instances {
			in.openQueues(queues)
		}
		settle()
		kit.Eq(r, "loads", r.loads(instances...), []int{queues / 3, queues / 3, queues / 3})
		kit.Eq(r, "terms", r.log.Count("this instance runs the queue"), queues+queues*2/3)

		r.ok(instances[0].Close())
		settle()
		kit.Eq(r, "loads of the rest", r.loads(instances[1:]...), []int{queues / 2, (queues + 1) / 2})
		r.log.Reset()
		settle()
		kit.Eq(r, "later terms", r.log.Count("this instance runs the queue"), 0)
	})
}

const keyJoinGroup = 11

// delayElections stands in for Kafka's group.initial.rebalance.delay.ms.
func (in *instance) delayElections() {
	in.watch(func(request []byte) {
		if hasKey(request, keyJoinGroup) {
			time.Sleep(1500 * time.Millisecond) // a new member sends two
		}
	})
}

func TestOpenDoesNotWaitForTheFirstElection(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.connect()
		in.delayElections()
		began := time.Now()
		in.openQueues(3)
		kit.Eq(r, "without a delay", time.Since(began) < time.Second, true)

		r.ok(in.Close())
		offsets := kit.Must(r.kafka.Admin().Groups(r.ctx, "q2"))(r)[0].Offsets
		kit.Eq(r, "published topics", offsets[stream.TopicPartition{Topic: "_runnel.q2.calls"}].Metadata, "jobs")
	})
}

// Each of them finds the group empty, and claims the state.
func TestInstancesThatStartTogether(t *testing.T) {
	withRig(t, func(r *rig) {
		r.produce(job("a"), job("b"), job("c"))
		var instances sync.WaitGroup
		for range 3 {
			in := r.connect()
			in.delayElections()
			instances.Go(func() {
				r.ok(in.tryOpen(plain))
				taken := kit.Must(in.queue.Receive(r.ctx, 1))(r)
				time.Sleep(20 * time.Second)
				kit.Eq(r, "attempt", taken[0].Attempt, 1)
				r.ok(in.queue.Accept(r.ctx, taken...))
			})
		}
		instances.Wait()
		r.log.Reset()
		time.Sleep(time.Minute)
		kit.Eq(r, "log of a settled queue", r.log.String(), "")
		r.keeper.Load().wantJobs()
	})
}
