package cluster_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

const (
	warnPastMembers = "the group has had members"
	warnRestoring   = "committing them again"
)

// leaveGroupEmpty has a member of the classic protocol join the group g, commit the first of three records of t, and leave.
func leaveGroupEmpty(t *testing.T, c stream.Client) {
	create(t, c, "t", 1)
	fill(t, c, tp("t", 0), 0, 3)
	config := memberConfig()
	config.Assignors = []stream.Assignor{stream.RangeAssignor()}
	member := newConsumer(t, c, config)
	kit.Check(t, member.CommitRecords(t.Context(), gather(t, member, 1)...))
	kit.Check(t, member.Close(t.Context()))
}

// assignAndCommit returns a consumer with Assign that has read the last two records of t, and has committed the first of them.
func assignAndCommit(t *testing.T, c stream.Client) stream.Consumer {
	co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", ManualCommit: true, MaxWait: time.Second})
	kit.Check(t, co.Assign(tp("t", 0)))
	gather(t, co, 2)
	kit.Check(t, co.CommitOffsets(t.Context(), stream.Offsets{tp("t", 0): {Offset: 2, Metadata: "mine"}}))
	return co
}

func pollFor(t *testing.T, co stream.Consumer, d time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		kit.Must(co.Poll(t.Context(), 1))(t)
	}
}

func committedText(t *testing.T, co stream.Consumer) string {
	t.Helper()
	at, exists := kit.Must(co.Committed(t.Context()))(t)[tp("t", 0)]
	if !exists {
		return "none"
	}
	return fmt.Sprint(at.Offset, " ", at.Metadata)
}

// A consumer with Assign restores the offsets that Kafka expires because the group's members have left long ago. kfake does not count
// that way, so another client's DeleteGroup stands for the expiry.
func TestAssignRestoresExpiredOffsets(t *testing.T) {
	kit.Slow(t)
	type run struct {
		*testing.T
		k          *kfake.Cluster
		client     stream.Client
		own, other stream.Admin
		co         stream.Consumer
		log        *kit.Log
	}
	for name, scenario := range map[string]func(r run){
		"its last commit comes back, once": func(r run) {
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "after the expiry", committedText(r.T, r.co), "2 mine")
			kit.Eq(r, "warnings", []int{r.log.Count(warnPastMembers), r.log.Count(warnRestoring)}, []int{1, 1})

			pollFor(r.T, r.co, 5*time.Minute+7*time.Second)
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "after the deletion of a group that has had no members", committedText(r.T, r.co), "none")
		},
		"another client's commit comes back": func(r run) {
			kit.Check(r, r.other.SetOffsets(r.Context(), "g", stream.Offsets{tp("t", 0): {Offset: 3, Metadata: "theirs"}}))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "3 theirs")
		},
		"between two polls that are far apart, and after an error": func(r run) {
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			time.Sleep(time.Hour)
			r.k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.UnknownServerError, Count: 1})
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "2 mine")
		},
		"a failed lookup counts neither as an expiry nor as a new group": func(r run) {
			time.Sleep(time.Hour)
			r.k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeGroups}, Err: kerr.UnknownServerError, Count: 1})
			r.k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: kerr.UnknownServerError, Count: 2})
			pollFor(r.T, r.co, 12*time.Second)
			kit.Eq(r, "restorations", r.log.Count(warnRestoring), 0)
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "2 mine")
		},
		"an open transaction does not change what comes back": func(r run) {
			tx := begin(r.T, newProducer(r.T, r.client, stream.ProducerConfig{TransactionalID: "open"}))
			kit.Check(r, tx.SendOffsets(r.Context(), r.co.Group(), stream.Offsets{tp("t", 0): {Offset: 3}}))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Check(r, tx.Abort(r.Context()))
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "2 mine")
		},
		"its last transaction comes back, whatever other group is deleted": func(r run) {
			tx := begin(r.T, newProducer(r.T, r.client, stream.ProducerConfig{TransactionalID: "last"}))
			kit.Check(r, tx.SendOffsets(r.Context(), r.co.Group(), stream.Offsets{tp("t", 0): {Offset: 3, Metadata: "last"}}))
			kit.Check(r, tx.Commit(r.Context()))
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			kit.Is(r, r.own.DeleteGroup(r.Context(), "another"), stream.ErrUnknownGroup)
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "3 last")
		},
		"a coordinator that is away holds up few polls": func(r run) {
			r.k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: kerr.CoordinatorLoadInProgress, Count: -1})
			slow := 0
			for end := time.Now().Add(time.Minute); time.Now().Before(end); {
				began := time.Now()
				kit.Must(r.co.Poll(r.Context(), 1))(r)
				if time.Since(began) >= 2*time.Second {
					slow++
				}
			}
			kit.Eq(r, "slow polls", slow, 1)
		},
		"a commit that comes first stands": func(r run) {
			kit.Check(r, r.other.DeleteGroup(r.Context(), "g"))
			fetches := 0
			r.k.ControlKey(int16(kmsg.OffsetFetch), func(kmsg.Request) (kmsg.Response, error, bool) {
				fetches++
				if fetches == 2 { // the first has shown that the offset is gone
					r.k.SleepControl(func() {
						_ = r.other.SetOffsets(r.Context(), "g", stream.Offsets{tp("t", 0): {Offset: 3, Metadata: "theirs"}})
					})
				}
				return nil, nil, false
			})
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "3 theirs")
		},
		"another client's DeleteOffsets stands": func(r run) {
			kit.Check(r, r.other.DeleteOffsets(r.Context(), "g", tp("t", 0)))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "none")
			_ = r.other.DeleteGroup(r.Context(), "g") // as Kafka does with a group that has no offsets
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed later", committedText(r.T, r.co), "none")
		},
		"an expiry that a transaction has kept the group through": func(r run) {
			tx := begin(r.T, newProducer(r.T, r.client, stream.ProducerConfig{TransactionalID: "busy"}))
			kit.Check(r, tx.SendOffsets(r.Context(), r.co.Group(), stream.Offsets{tp("t", 0): {Offset: 3, Metadata: "last"}}))
			kit.Check(r, tx.Commit(r.Context()))
			kit.Check(r, r.other.DeleteOffsets(r.Context(), "g", tp("t", 0)))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "3 last")
		},
		"the program's own deletions stand": func(r run) {
			kit.Check(r, r.own.DeleteOffsets(r.Context(), "g", tp("t", 0)))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "after DeleteOffsets", committedText(r.T, r.co), "none")
			kit.Check(r, r.co.Commit(r.Context()))
			kit.Check(r, r.own.DeleteGroup(r.Context(), "g"))
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "after DeleteGroup", committedText(r.T, r.co), "none")
		},
		"a topic of the same name gets none": func(r run) {
			kit.Check(r, r.other.DeleteTopic(r.Context(), "t"))
			kit.Check(r, r.other.CreateTopic(r.Context(), "t", stream.TopicConfig{}))
			_ = r.other.DeleteGroup(r.Context(), "g")
			time.Sleep(7 * time.Second)
			_, err := r.co.Poll(r.Context(), 1)
			kit.Is(r, err, stream.ErrUnknownTopic)
			pollFor(r.T, r.co, 7*time.Second)
			kit.Eq(r, "committed", committedText(r.T, r.co), "none")
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
				log := new(kit.Log)
				own := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, Logger: log.Logger()})
				other := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
				leaveGroupEmpty(t, other)
				scenario(run{t, k, own, own.Admin(), other.Admin(), assignAndCommit(t, own), log})
			})
		})
	}
}

// A Runnel counts commits in every group, so its client has nothing to warn of.
func TestAssignAfterMembersOnARunnel(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		leaveGroupEmpty(t, c)
		assignAndCommit(t, c)
		kit.Eq(t, "warnings", o.Count(warnPastMembers), 0)
	})
}

// With -kafka.expire, a real broker deletes the offsets a minute after the last member has left, although one is only seconds old. The
// consumer restores it.
func TestAssignOutlastsTheExpiry(t *testing.T) {
	if !*offsetsExpire {
		t.Skip("needs -kafka.expire")
	}
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		var log kit.Log
		leaveGroupEmpty(t, c)
		co := assignAndCommit(t, connect(t, kafka.Addrs, cluster.Options{Logger: log.Logger()}))
		pollFor(t, co, 45*time.Second)
		kit.Check(t, co.CommitOffsets(t.Context(), stream.Offsets{tp("t", 0): {Offset: 3, Metadata: "fresh"}}))
		kit.Await(t, 50*time.Second, "the fresh offset expires", func() bool {
			_, err := c.Admin().Groups(t.Context(), "g")
			return errors.Is(err, stream.ErrUnknownGroup)
		})
		pollFor(t, co, 2*time.Second)
		kit.Eq(t, "committed", committedText(t, co), "3 fresh")
		kit.Eq(t, "warnings", []int{log.Count(warnPastMembers), log.Count(warnRestoring)}, []int{1, 1})
	})
}
