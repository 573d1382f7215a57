package queue_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// The tests of this file check that what becomes of a job follows from the order of events, and not from how far the
// queue has read. They look nothing up before the result is settled, since a lookup makes the queue read.

// jobAt returns the record of a job with an id.
func jobAt(at stream.TopicPartition, value, id string, more ...stream.Header) stream.Record {
	return stream.Record{
		Topic: at.Topic, Partition: at.Partition, Value: []byte(value), Headers: append(more, stream.JobID(id)),
	}
}

// store durably produces records into the partitions that they name.
func (r *queueRig) store(rs ...stream.Record) {
	r.t.Helper()
	p := rig.NewProducer(r.t, r.direct(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksSynced})
	kit.Must(p.ProduceAll(r.ctx, rs, nil))(r.t)
	r.ok(p.Close(r.ctx))
	r.awaitArrival()
}

// storeInTxn produces records in a new transaction, and leaves that open.
func (r *queueRig) storeInTxn(transactionalID string, rs ...stream.Record) stream.Txn {
	r.t.Helper()
	tx := rig.Begin(r.t, rig.NewProducer(r.t, r.direct(), stream.ProducerConfig{
		Partitioner: stream.ManualPartitioner(), TransactionalID: transactionalID, TransactionTimeout: 10 * time.Minute,
	}))
	kit.Must(tx.ProduceAll(r.ctx, rs, nil))(r.t)
	return tx
}

// drain accepts jobs for a second, and checks their values in any order.
func (r *queueRig) drain(q stream.Queue, want ...string) {
	r.t.Helper()
	var got []string
	stop := r.run(q, func(_ context.Context, d *stream.Delivery) error { // there is one worker
		got = append(got, string(d.Value))
		return nil
	})
	time.Sleep(time.Second)
	kit.Is(r.t, stop(), context.Canceled)
	kit.Eq(r.t, "jobs that ran", slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want)))
}

// withJobTopics runs fn with the settings of a queue on "jobs" and on the two partitions of "more".
func withJobTopics(t *testing.T, name string, window time.Duration, fn func(*queueRig, stream.QueueConfig)) {
	t.Run(name, func(t *testing.T) {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			rig.Create(t, r.direct(), "more", 2)
			fn(r, stream.QueueConfig{Topics: []string{"jobs", "more"}, DedupWindow: window})
		})
	})
}

// The first job with an id is in more0. Its repeats are in each of repeatPartitions.
var (
	more0            = rig.TP("more", 0)
	repeatPartitions = map[string]stream.TopicPartition{
		"same partition": more0, "other partition": rig.TP("more", 1), "other topic": rig.Jobs0,
	}
)

// A hindrance keeps a queue from starting jobs. It returns the function that ends that, and gives the open queue.
type hindrance func(r *queueRig, q stream.Queue, c stream.QueueConfig) (end func() stream.Queue)

// closedUntil is the hindrance of a closed queue, which is opened again after event.
func closedUntil(event func(*queueRig)) hindrance {
	return func(r *queueRig, q stream.Queue, c stream.QueueConfig) func() stream.Queue {
		r.ok(q.Close(r.ctx))
		return func() stream.Queue {
			event(r)
			return r.queue(c)
		}
	}
}

var hindrances = map[string]hindrance{
	"busy": func(_ *queueRig, q stream.Queue, _ stream.QueueConfig) func() stream.Queue {
		return func() stream.Queue { return q } // no worker asks for a job
	},
	"paused": func(r *queueRig, q stream.Queue, _ stream.QueueConfig) func() stream.Queue {
		r.ok(r.jobsOf("q").Pause(r.ctx))
		return func() stream.Queue {
			r.ok(r.jobsOf("q").Resume(r.ctx))
			return q
		}
	},
	"closed":    closedUntil(func(*queueRig) {}),
	"restart":   closedUntil(func(r *queueRig) { r.restart() }),
	"power cut": closedUntil((*queueRig).powerCut),
}

// acceptFirst opens the queue, and durably accepts a job with the id "x".
func (r *queueRig) acceptFirst(c stream.QueueConfig) stream.Queue {
	r.t.Helper()
	q := r.queue(c)
	r.store(jobAt(more0, "first", "x"))
	r.ok(q.Accept(r.ctx, r.receive(q, 0, "first#1")...))
	return q
}

// A list that is enqueued twice before any job starts runs once, however long it is.
func TestListEnqueuedTwiceRunsOnce(t *testing.T) {
	kit.Slow(t)
	ids := kit.Size(2000, 20_000)
	for _, c := range []struct{ hindrance, repeatIn string }{
		{"paused", "same partition"}, {"closed", "other partition"}, {"power cut", "other topic"},
	} {
		withJobTopics(t, c.hindrance+", "+c.repeatIn, 0, func(r *queueRig, config stream.QueueConfig) {
			config.Workers = 32
			end := hindrances[c.hindrance](r, r.queue(config), config)
			list := make([]stream.Record, ids)
			for i := range list {
				list[i] = jobAt(more0, strconv.Itoa(i), strconv.Itoa(i))
			}
			r.store(list...)
			for i := range list { // backwards, so that reading two partitions in turn does not meet both records at once
				list[ids-1-i] = jobAt(repeatPartitions[c.repeatIn], strconv.Itoa(i), strconv.Itoa(i))
			}
			r.store(list...)

			runs := make([]atomic.Int32, ids)
			stop := r.run(end(), func(_ context.Context, d *stream.Delivery) error {
				i, err := strconv.Atoi(d.ID)
				runs[i].Add(1)
				return err
			})
			time.Sleep(time.Minute)
			kit.Is(r.t, stop(), context.Canceled)
			idsByRuns := map[int32]int{}
			for i := range runs {
				idsByRuns[runs[i].Load()]++
			}
			kit.Eq(r.t, "ids by the number of their runs", idsByRuns, map[int32]int{1: ids})
		})
	}
}

// A repeat that arrives within the window is dropped even if the queue reads it later, and one after the window runs.
func TestWindowCountsAtArrival(t *testing.T) {
	kit.Slow(t)
	for how, hinder := range hindrances {
		for where, at := range repeatPartitions {
			withJobTopics(t, how+", "+where, 2*time.Second, func(r *queueRig, c stream.QueueConfig) {
				end := hinder(r, r.acceptFirst(c), c)
				r.store(jobAt(at, "within", "x"))
				time.Sleep(3 * time.Second)
				r.store(jobAt(at, "after", "x"))
				r.drain(end(), "after")
			})
		}
	}
}

// The same holds if the window ends while no engine runs.
func TestWindowEndsWhileTheEngineIsDown(t *testing.T) {
	for _, how := range []string{"restart", "power cut"} {
		withJobTopics(t, how, 2*time.Second, func(r *queueRig, c stream.QueueConfig) {
			r.ok(r.acceptFirst(c).Close(r.ctx))
			r.store(jobAt(rig.Jobs0, "within", "x"))
			if how == "power cut" {
				if r.differs(arrivesWhenCopied) {
					time.Sleep(time.Second) // the keeper stores the copy
				}
				r.crash()
			} else {
				r.ok(r.close())
			}
			time.Sleep(3 * time.Second)
			r.start()
			r.store(jobAt(rig.Jobs0, "after", "x"))
			r.drain(r.queue(c), "after")
		})
	}
}

// A record's own timestamp says nothing about when it arrived.
func TestWindowIgnoresTimestamps(t *testing.T) {
	for _, how := range []string{"busy", "paused", "closed", "restart"} {
		withJobTopics(t, how, 2*time.Second, func(r *queueRig, c stream.QueueConfig) {
			end := hindrances[how](r, r.acceptFirst(c), c)
			within, after := jobAt(more0, "within", "x"), jobAt(more0, "after", "x")
			within.Timestamp, after.Timestamp = time.Now().AddDate(10, 0, 0), time.Now().AddDate(-10, 0, 0)
			r.store(within)
			time.Sleep(3 * time.Second)
			r.store(after)
			r.drain(end(), "after")
		})
	}
}

// A record in a transaction arrives at its commit, and never if that is aborted.
func TestTransactionalJobArrivesAtCommit(t *testing.T) {
	kit.Slow(t)
	for _, how := range []string{"busy", "paused", "closed"} {
		run := func(name string, act func(r *queueRig, tx stream.Txn), want, wantOnKafka string) {
			withJobTopics(t, how+", "+name, 2*time.Second, func(r *queueRig, c stream.QueueConfig) {
				end := hindrances[how](r, r.acceptFirst(c), c)
				act(r, r.storeInTxn("a", jobAt(rig.Jobs0, "in the transaction", "x")))
				if want != wantOnKafka && r.differs(seesPastTxns) {
					r.drain(end(), wantOnKafka)
				} else {
					r.drain(end(), want)
				}
			})
		}
		run("committed within the window", func(r *queueRig, tx stream.Txn) {
			r.ok(tx.Commit(r.ctx))
			time.Sleep(3 * time.Second)
			r.store(jobAt(rig.Jobs0, "after", "x"))
		}, "after", "after")
		run("committed after the window", func(r *queueRig, tx stream.Txn) {
			r.store(jobAt(rig.Jobs0, "within, behind the transaction", "x"))
			time.Sleep(3 * time.Second)
			r.ok(tx.Commit(r.ctx))
		}, "in the transaction", "in the transaction")
		run("aborted", func(r *queueRig, tx stream.Txn) {
			r.store(jobAt(rig.Jobs0, "within, behind the transaction", "x"))
			time.Sleep(3 * time.Second)
			r.store(jobAt(rig.Jobs0, "after", "x"))
			r.ok(tx.Abort(r.ctx))
		}, "after", "within, behind the transaction")
	}
}

// A record that arrives while a job with its id is open stays a duplicate, whatever becomes of that job.
func TestDuplicateOutlastsItsOriginal(t *testing.T) {
	kit.Slow(t)
	endings := map[string]func(*queueRig, stream.Queue, []*stream.Delivery){
		"accepted": func(r *queueRig, q stream.Queue, ds []*stream.Delivery) { r.ok(q.Accept(r.ctx, ds...)) },
		"dead":     func(r *queueRig, q stream.Queue, ds []*stream.Delivery) { r.ok(q.Reject(r.ctx, nil, ds...)) },
		"cancelled": func(r *queueRig, _ stream.Queue, _ []*stream.Delivery) {
			r.cancel(stream.JobFilter{Topic: "more", Partition: new(int32(0)), Offset: new(int64(0))}, 1)
		},
	}
	for ending, finish := range endings {
		for _, how := range []string{"busy", "restart", "power cut"} {
			withJobTopics(t, ending+", "+how, 0, func(r *queueRig, c stream.QueueConfig) {
				q := r.queue(c)
				r.store(jobAt(more0, "first", "x"))
				ds := r.receive(q, 0, "first#1")
				tx := r.storeInTxn("a", jobAt(rig.Jobs0, "aborted", "y")) // no worker can get the records behind it
				r.store(jobAt(rig.Jobs0, "duplicate", "x"))
				abort := sync.OnceFunc(func() { r.ok(tx.Abort(r.ctx)) })
				if ending == "cancelled" && r.differs(seesPastTxns) { // Cancel would wait for the transaction
					abort()
					r.awaitArrival()
				}
				finish(r, q, ds)
				r.store(jobAt(rig.Jobs0, "later", "x"))
				abort()
				r.drain(hindrances[how](r, q, c)(), "later")
			})
		}
	}
}

// When a job ends, the records of its id that are committed are its duplicates, wherever the open transactions are.
func TestOnlyCommittedRecordsAreDuplicates(t *testing.T) {
	for _, how := range []string{"busy", "restart"} {
		withJobTopics(t, how, 0, func(r *queueRig, c stream.QueueConfig) {
			q := r.queue(c)
			r.store(jobAt(more0, "first x", "x"), jobAt(more0, "first y", "y"), jobAt(more0, "first z", "z"))
			ds := r.receive(q, 0, "first x#1 first y#1 first z#1")
			first := r.storeInTxn("a", jobAt(rig.Jobs0, "other", "other"))
			r.ok(r.storeInTxn("b", jobAt(rig.Jobs0, "committed behind", "x")).Commit(r.ctx))
			second := r.storeInTxn("c", jobAt(rig.Jobs0, "open behind", "y"))
			r.store(jobAt(rig.Jobs0, "plain behind", "z"))
			r.ok(q.Accept(r.ctx, ds...))
			r.ok(second.Commit(r.ctx))
			r.ok(first.Commit(r.ctx))
			r.drain(hindrances[how](r, q, c)(), "other", "open behind")
		})
	}
}

// Calls of Jobs cover the jobs behind an open transaction. They do not wait for it, so its owner can make them.
func TestJobsBehindAnOpenTransaction(t *testing.T) {
	// Each case has the jobs "now" and "later" behind the transaction, and returns what runs after its end.
	calls := map[string]func(r *queueRig) []string{
		"Get": func(r *queueRig) []string {
			r.get("now", "now ready after 0")
			r.get("later", "later scheduled after 0")
			r.get("own", "unknown")
			return []string{"now"}
		},
		"List": func(r *queueRig) []string {
			r.jobs(stream.JobFilter{}, "now ready", "later scheduled")
			return []string{"now"}
		},
		"Cancel": func(r *queueRig) []string {
			r.cancel(stream.JobFilter{ID: "later"}, 1)
			r.cancel(stream.JobFilter{ID: "now"}, 1)
			r.cancel(stream.JobFilter{ID: "own"}, 0)
			r.get("later", "unknown")
			return nil
		},
		"RunNow": func(r *queueRig) []string {
			r.runNow(stream.JobFilter{ID: "later"}, 1)
			r.get("later", "later ready after 0")
			return []string{"now", "later"}
		},
	}
	for name, call := range calls {
		for _, end := range []string{"commit", "abort", "power cut"} {
			scenario := func(t *testing.T, r *queueRig) {
				rig.Create(t, r.eng, "more", 2)
				c := stream.QueueConfig{Topics: []string{"jobs", "more"}}
				q := r.queue(c)
				tx := r.storeInTxn("a", jobAt(rig.Jobs0, "own", "own"))
				r.store(jobAt(rig.Jobs0, "now", "now"))
				r.ok(r.storeInTxn("b", jobAt(rig.Jobs0, "later", "later", in(time.Hour))).Commit(r.ctx))

				before := time.Now()
				want := call(r)
				if waited := time.Since(before); waited > time.Second {
					r.t.Fatalf("the calls have waited for %v", waited)
				}
				r.receiveWithin(time.Second, q, 0, "")

				switch end {
				case "commit":
					r.ok(tx.Commit(r.ctx))
					want = append(want, "own")
				case "abort":
					r.ok(tx.Abort(r.ctx))
				case "power cut":
					r.powerCut()
					rig.NewProducer(r.t, r.direct(), stream.ProducerConfig{TransactionalID: "a"}) // aborts the transaction
					q = r.queue(c)
				}
				r.drain(q, want...)
				if name == "Get" || name == "List" {
					r.jobs(stream.JobFilter{}, "later scheduled")
				} else {
					r.jobs(stream.JobFilter{})
				}
			}
			t.Run(name+", "+end, func(t *testing.T) { withRunnelRig(t, seesPastTxns, 0, scenario) })
		}
	}
}

// A job behind an open transaction is not held by its key yet. It keeps the order of the log all the same.
func TestKeyOrderBehindAnOpenTransaction(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{PerKey: 1})
		r.enqueue("k", "before")
		tx := r.storeInTxn("a", stream.Record{Topic: "jobs", Key: []byte("k"), Value: []byte("own")})
		r.enqueue("k", "behind")
		if r.differs(seesPastTxns) {
			_, err := r.jobsOf("q").Get(r.ctx, "any")
			kit.Is(r.t, err, stream.ErrTimeout)
		} else {
			r.jobs(stream.JobFilter{}, "before ready", "behind ready")
		}
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "before#1")...))
		r.receive(q, 0, "")
		r.ok(tx.Commit(r.ctx))
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "own#1")...))
		r.receive(q, 0, "behind#1")
	})
}

// A job that has started never waits for its due time again when the clock steps back, whatever its timestamp. (G8)
func TestRetryDoesNotWaitForTheDueTimeAgain(t *testing.T) {
	for name, years := range map[string]int{"past": -10, "present": 0, "future": 10} {
		withJobTopics(t, name, 0, func(r *queueRig, c stream.QueueConfig) {
			q := r.queue(c)
			r.store(stream.Record{
				Topic: "jobs", Value: []byte("job"), Timestamp: time.Now().AddDate(years, 0, 0),
				Headers: []stream.Header{in(time.Second)},
			})
			time.Sleep(2 * time.Second)
			r.ok(q.Release(r.ctx, time.Second, r.receive(q, 0, "job#1")...))
			r.skew.Store(int64(-time.Hour))
			r.receiveWithin(time.Minute, q, 0, "job#2")
		})
	}
}

// A job whose dead-letter copy has failed is dead for every call.
func TestJobWithoutItsCopyIsDead(t *testing.T) {
	checks := map[string]func(r *queueRig){
		"Jobs": func(r *queueRig) {
			r.jobs(stream.JobFilter{}, "0 dead")
			r.runNow(stream.JobFilter{States: []stream.JobState{stream.JobDead}}, 1)
		},
		"Metrics": func(r *queueRig) {
			m := r.metrics()
			kit.Eq(r.t, "waiting, dead, dying", []int64{m.Waiting, m.Dead, m.Dying}, []int64{0, 1, 1})
		},
		"Groups": func(r *queueRig) {
			s := kit.Must(r.client().Admin().Groups(r.ctx, "q"))(r.t)[0].Queue
			kit.Eq(r.t, "waiting, dead, dying", []int64{s.Waiting, s.Dead, s.Dying}, []int64{0, 1, 1})
		},
		"List of dead jobs": func(r *queueRig) { r.dead("0#1 rejected") },
		"RunNow of dead jobs": func(r *queueRig) {
			kit.Eq(r.t, "revived", kit.Must(r.jobsOf("q").RunNow(r.ctx, deadJobs))(r.t), 1)
			r.jobs(stream.JobFilter{}, "0 ready")
		},
	}
	for name, check := range checks {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, restart %t", name, restart), func(t *testing.T) {
				withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
					rig.Create(t, r.direct(), "dlq", 1)
					q := r.queue(stream.QueueConfig{DeadLetter: "dlq"})
					r.ok(r.admin().DeleteTopic(r.ctx, "dlq"))
					_ = q.Reject(r.ctx, nil, r.receive(q, 0, "0#1")...) // it may report the failed copy
					if restart {
						r.restart()
						r.jobs(stream.JobFilter{}, "0 dead") // loads the queue
					}
					kit.Advance(time.Second)
					check(r)
				})
			})
		}
	}
}

// The reason of a job that dies of crashes says that only it was in work only if that holds for the whole engine.
func TestReasonOfAJobThatKills(t *testing.T) {
	for _, hasOtherQueue := range []bool{false, true} {
		t.Run(fmt.Sprint("other queue ", hasOtherQueue), func(t *testing.T) {
			withEngineRig(t, crashesWithTheEngine, 1, func(t *testing.T, r *queueRig) {
				c := stream.QueueConfig{MaxAttempts: 1}
				for attempt := 1; attempt <= 3; attempt++ { // the third is the one that it has alone
					if hasOtherQueue {
						other := r.queue(stream.QueueConfig{Group: "other", MaxAttempts: -1})
						r.receive(other, 0, fmt.Sprint("0#", attempt))
					}
					r.receive(r.queue(c), 0, fmt.Sprint("0#", attempt))
					r.powerCut()
				}
				r.receive(r.queue(c), 0, "")
				r.jobs(stream.JobFilter{Error: "crash"}, "0 dead")
				for job, err := range r.jobsOf("q").List(r.ctx, stream.JobFilter{}) {
					r.ok(err)
					if !hasOtherQueue {
						kit.Eq(t, "reason", job.LastError, "the process crashed while only this record was in work")
					} else if strings.Contains(job.LastError, "only this record was in work") {
						t.Errorf("the other queue had a job in work too, but the reason is %q", job.LastError)
					}
				}
			})
		})
	}
}

// A call that selects by state covers the jobs that go from one of its states to another while it runs.
func TestCancelCoversJobsThatGetTheirSlotsMeanwhile(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		const keys, perKey = 300, 3
		var records []stream.Record
		for i := range keys * perKey {
			records = append(records, stream.Record{Topic: "jobs", Key: []byte("a" + strconv.Itoa(i/perKey))})
		}
		// The first job of each key is far ahead of the others, which are neighbours.
		var firsts []stream.Record
		for i := range keys {
			firsts = append(firsts, records[i*perKey])
		}
		q := r.queue(stream.QueueConfig{PerKey: 1})
		r.store(append(firsts, records...)...)

		r.cancel(stream.JobFilter{States: []stream.JobState{stream.JobReady, stream.JobHeld}}, keys+keys*perKey)
		r.receive(q, 0, "")
	})
}

// A closed queue notices a repeat in a partition that had no records when it last looked.
func TestDuplicateInAPartitionThatWasEmpty(t *testing.T) {
	withJobTopics(t, "closed", 0, func(r *queueRig, c stream.QueueConfig) {
		r.ok(r.queue(c).Close(r.ctx))
		r.store(jobAt(more0, "other", "y"), jobAt(more0, "first", "x"))
		r.restart()
		cancelAt := func(offset int64) {
			r.cancel(stream.JobFilter{Topic: "more", Partition: new(int32(0)), Offset: &offset}, 1)
		}
		cancelAt(0)
		r.store(jobAt(rig.TP("more", 1), "duplicate", "x"))
		cancelAt(1)
		r.drain(r.queue(c))
	})
}

// However large MinFree is, a queue works off its backlog while the disk has room for its state.
func TestQueueDrainsFarBelowALargeMinFree(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.o.MinFree = 1 << 30
		r.restart()
		var records []stream.Record
		for i := range 3000 {
			records = append(records, jobAt(rig.Jobs0, "later", strconv.Itoa(i), in(time.Hour)))
		}
		r.store(append(records, jobAt(rig.Jobs0, "now", "now"))...)
		r.sim.ReportFree(200 << 20)
		r.drain(r.queue(stream.QueueConfig{}), "now")
	})
}

// A producer that may not block does not wait for a queue either.
func TestProducerThatMayNotBlockIgnoresQueues(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		kit.Must(eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"a"}}))(t)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxBlock: -1})
		defer d.Hang()()
		began := time.Now()
		for i := range 10_000 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Headers: []stream.Header{stream.JobID(strconv.Itoa(i))}}, nil)
		}
		kit.Eq(t, "time in Produce", time.Since(began), 0)
	})
}

// The metrics of a queue that has been closed count all jobs that come due, and not only the first few.
func TestMetricsOfAClosedQueueFollowTheTime(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		const jobs = 200
		q := r.queue(stream.QueueConfig{})
		var records []stream.Record
		for i := range jobs {
			records = append(records, jobAt(rig.Jobs0, "later", strconv.Itoa(i), in(time.Hour+time.Duration(i)*time.Second)))
		}
		r.store(records...)
		r.receive(q, 0, "")
		r.ok(q.Close(r.ctx))
		time.Sleep(2 * time.Hour)
		m := r.metrics()
		kit.Eq(t, "ready, scheduled", []int64{m.Ready, m.Scheduled}, []int64{jobs, 0})
	})
}

// On a disk that is all but full, many jobs that wait for their time keep no other from running.
func TestScheduledJobsHoldUpNoOthersOnAFullDisk(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.o.MinFree = 64 << 20
		r.restart()
		var records []stream.Record
		for i := range 3000 {
			records = append(records, jobAt(rig.Jobs0, "later", strconv.Itoa(i), in(time.Hour)))
		}
		r.store(records...)
		q := r.queue(stream.QueueConfig{})
		r.drain(q)
		r.ok(q.Close(r.ctx))

		r.store(jobAt(rig.Jobs0, "now", "now"))
		r.sim.ReportFree(8 << 20)
		r.drain(r.queue(stream.QueueConfig{}), "now")
	})
}

// Cancelling the ready jobs makes the next job of each key ready. Those were held when the call began, so they stay.
func TestCancelOfReadyJobsSparesHeldOnes(t *testing.T) {
	for _, keys := range []int{10, 8200} {
		withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
			var records []stream.Record
			for i := range 2 * keys {
				records = append(records, stream.Record{Topic: "jobs", Key: []byte(strconv.Itoa(i % keys))})
			}
			r.queue(stream.QueueConfig{PerKey: 1})
			r.store(records...)
			r.cancel(stream.JobFilter{States: []stream.JobState{stream.JobReady}}, keys)
		})
	}
}

// A record that is dead on arrival takes no id. So the id's last job still blocks a repeat that has not been read yet.
func TestInvalidRecordFreesNoID(t *testing.T) {
	withJobTopics(t, "closed", 2*time.Second, func(r *queueRig, c stream.QueueConfig) {
		r.ok(r.acceptFirst(c).Close(r.ctx))
		r.store(jobAt(rig.TP("more", 1), "duplicate", "x"))
		time.Sleep(3 * time.Second)
		r.store(jobAt(more0, "invalid", "x", stream.Header{Key: stream.HeaderDue, Value: []byte("soon")}))
		r.restart()
		r.drain(r.queue(c))
	})
}
