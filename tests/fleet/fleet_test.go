//go:build linux

package fleet

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Under kills and freezes of instances and keepers, and with a broker down, no job is lost or early, no accepted id runs again,
// each record of Finish is written once, and no key has two live leases (G3, G5, G8, G9, G10, G14).
func TestKillsAndFreezes(t *testing.T) {
	onBoth(t, func(f *fleet) {
		f.template.HasHardJobs = true
		f.template.Lease = 3 * time.Second
		if f.kafka != nil {
			f.template.Lease = 15 * time.Second // some leases outlast the election after a kill, and some do not
		}
		f.begin()
		disturbances := map[string]int{}
		for round := range kit.Rounds(5, 30) {
			losesBroker := f.kafka != nil && round%5 == 2
			if losesBroker {
				f.killBroker(round % brokers)
				disturbances["kills of a broker"]++
			}
			disturbances[f.disturb()]++
			f.awaitWork()
			if losesBroker {
				f.log.Print("reviving the broker")
				kit.Check(f, f.kafka.Revive(f.Context()))
			}
		}
		f.Log(disturbances)
		f.check(f.drain())
	})
}

// killBroker returns at once half of the time, so that the next disturbance meets Kafka's own elections.
func (f *fleet) killBroker(id int) {
	f.log.Printf("killing broker %d", id)
	f.kafka.Kill(id)
	if f.random.IntN(2) == 0 {
		f.awaitWork()
	}
}

// disturb kills or freezes a process, at least half of the time the keeper, and says which it has done.
func (f *fleet) disturb() string {
	victim := f.instances[f.random.IntN(fleetSize)]
	keeper := f.keeper.Load()
	if f.random.IntN(2) == 0 && !keeper.hasExited.Load() {
		victim = keeper
	}
	role := "a worker"
	if victim == keeper {
		role = "the keeper"
	}

	if f.random.IntN(2) == 0 {
		victim.freeze(f.template.Lease + 2*time.Second)
		return "freezes of " + role
	}
	if victim.IsServer {
		victim.kill()
		f.startServer()
	} else {
		f.replace(victim)
	}
	return "kills of " + role
}

// No job runs twice while all processes are replaced one by one. Every other deploy stops an instance before it starts the
// successor.
func TestRollingDeploys(t *testing.T) {
	onBoth(t, func(f *fleet) {
		f.begin()
		for deploy := range kit.Rounds(2, 20) {
			if f.server != nil {
				f.server.stop()
				f.startServer()
			}
			stopsFirst := deploy%2 == 1
			for i, old := range f.instances {
				if stopsFirst {
					old.stop()
					f.instances[i] = f.startInstance()
					f.instances[i].awaitReady()
				} else {
					f.deploy(old)
				}
			}
			f.awaitWork()
		}
		h := f.drain()
		f.check(h)
		earlier := map[string]*attempt{}
		for _, a := range h.attempts {
			if earlier[a.ID] != nil {
				f.Errorf("%v repeats %v", a, earlier[a.ID])
			}
			earlier[a.ID] = a
		}
	})
}
