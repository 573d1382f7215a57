package wire

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// These tests go through what a running client remembers of a time that the engine has lost.

// A setback fixes a state of the site, and returns the function that takes the site back to it.
type setback func(s *site) (goBack func())

const downtime = 3 * time.Second

// backUp makes a backup in /b, and returns a disk that has it.
func (s *site) backUp() *vfs.Sim {
	kit.Check(s.t, s.eng.Backup(s.t.Context(), "/b"))
	return s.disk.Crash()
}

func (s *site) reopenAt(disk *vfs.Sim, dir string) {
	_ = s.eng.Close()
	time.Sleep(downtime)
	s.dir = dir
	s.restartOn(disk)
}

func byRestore(s *site) func() {
	saved := s.backUp()
	return func() {
		disk := saved.Crash()
		source := kit.Must(stream.Open("/b", internals.OnFS(disk, stream.Options{ReadOnly: true})))(s.t)
		kit.Must(internals.Broker(source).Backups.Backup(s.t.Context(), backup.Options{Dir: "/r", Restore: true, NoLinks: true}))(s.t)
		kit.Check(s.t, source.Close())
		s.reopenAt(disk, "/r")
	}
}

// byOpeningTheBackup has a short run of another program, such as the command, before the server is back.
func byOpeningTheBackup(s *site) func() {
	saved := s.backUp()
	return func() {
		disk := saved.Crash()
		kit.Check(s.t, kit.Must(stream.Open("/b", internals.OnFS(disk, stream.Options{})))(s.t).Close())
		s.reopenAt(disk, "/b")
	}
}

// byAnOldBackup stands for the backup of an earlier version: only the file BACKUP tells it from a crashed directory.
func byAnOldBackup(s *site) func() {
	saved := s.disk.Crash()
	label := kit.Must(saved.Create("/d/BACKUP", 0))(s.t)
	kit.Must(label.WriteAt([]byte("time 2000-01-01T00:00:00Z\nid A\nstore OPTIONS-000003\n"), 0))(s.t)
	kit.Check(s.t, label.Close())
	return func() { s.reopenAt(saved.Crash(), "/d") }
}

// byPowerCut loses what the test writes without a sync, if no time passes.
func byPowerCut(s *site) func() {
	return func() { s.reopenAt(s.disk.Cut(vfs.Cut{}), s.dir) }
}

func byFailedSync(s *site) func() { return s.failPartition }

var (
	restores = map[string]setback{"restore": byRestore, "opened backup": byOpeningTheBackup, "old backup": byAnOldBackup}
	cuts     = map[string]setback{"power cut": byPowerCut, "failed sync": byFailedSync}
)

func eachSetback(t *testing.T, fn func(t *testing.T, s *site, mark setback), kinds ...map[string]setback) {
	for _, kind := range kinds {
		for name, mark := range kind {
			t.Run(name, func(t *testing.T) { onSite(t, func(t *testing.T, s *site) { fn(t, s, mark) }) })
		}
	}
}

// writeDurably appends n records to partition 0, and syncs them.
func (s *site) writeDurably(n int) {
	for range n {
		s.rig().put(sizedBatch(1), 0)
	}
}

func (s *site) leaderEpoch() int32 {
	req := &kmsg.MetadataRequest{Version: 12, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}}
	return call[*kmsg.MetadataResponse](s.raw, req).Topics[0].Partitions[0].LeaderEpoch
}

func (s *site) commitAs(member string, generation int32, offset int64, epoch int32) int16 {
	return call[*kmsg.OffsetCommitResponse](s.raw, &kmsg.OffsetCommitRequest{
		Version: 9, Group: "g", MemberID: member, Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: epoch}},
		}},
	}).Topics[0].Partitions[0].ErrorCode
}

// joinAlone makes a member of either protocol the owner of partition 0.
func (s *site) joinAlone(classic bool) (member string, generation int32) {
	if !classic {
		d := s.dialogue()
		d.want(d.join("a"), "[0 1 2 3]")
		return "a", d.epochs["a"]
	}
	j := call[*kmsg.JoinGroupResponse](s.raw, newJoin(3))
	s.is("sync", call[*kmsg.SyncGroupResponse](s.raw, &kmsg.SyncGroupRequest{
		Group: "g", MemberID: j.MemberID, Generation: j.Generation,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{
			MemberID: j.MemberID, MemberAssignment: group.AppendAssignment(nil, []stream.TopicPartition{{Topic: "t"}}),
		}},
	}).ErrorCode, nil)
	return j.MemberID, j.Generation
}

// A member that has read lost records must join again. Its late commit is refused, also after that.
func TestLateCommitOfAMember(t *testing.T) {
	for _, classic := range []bool{true, false} {
		eachSetback(t, func(t *testing.T, s *site, mark setback) {
			s.writeDurably(10)
			member, generation := s.joinAlone(classic)
			s.is("commit", s.commitAs(member, generation, 10, -1), nil)
			goBack := mark(s)
			s.write(10)
			goBack()
			s.write(15)
			s.is("late commit", s.commitAs(member, generation, 20, -1), kerr.UnknownMemberID)
			s.joinAlone(classic)
			kit.Eq(t, "late commit refused after the join", s.commitAs(member, generation, 20, -1) != 0, true)
			kit.Eq(t, "offset", s.committed(9, false).Offset, 10)
		}, restores, cuts)
	}
}

// A member stays if it cannot have read lost records: after a crash of the process, after a power cut in another
// partition, and if its commits show that it follows leader epochs.
func TestMembersStayWithoutALoss(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		member, generation := s.joinAlone(true)
		s.rig().put(sizedBatch(1), 1)
		s.restartOn(s.disk.Cut(vfs.Cut{}))
		s.write(5)
		s.restartOn(s.disk.Crash())
		s.is("commit", s.commitAs(member, generation, 5, -1), nil)
	})
	onSite(t, func(t *testing.T, s *site) {
		member, generation := s.joinAlone(true)
		s.writeDurably(5)
		s.write(5)
		s.restartOn(s.disk.Cut(vfs.Cut{}))
		s.write(10)
		s.is("commit below the loss", s.commitAs(member, generation, 5, -1), nil)
		s.is("commit in the new epoch", s.commitAs(member, generation, 12, s.leaderEpoch()), nil)
		s.restartOn(s.disk)
		s.is("commit without an epoch", s.commitAs(member, generation, 13, -1), kerr.UnknownMemberID)
		member, generation = s.joinAlone(true)
		s.restartOn(s.disk)
		s.is("commit after the join", s.commitAs(member, generation, 13, -1), nil)
	})
}

// A commit without a member is lowered to where the loss begins, if its epoch or the log end gives it away.
func TestLateCommitWithoutAMember(t *testing.T) {
	for _, crashes := range []int{0, 2} {
		eachSetback(t, func(t *testing.T, s *site, mark setback) {
			for range crashes {
				s.restartOn(s.disk.Crash())
			}
			stored := func(offset int64, epoch int32) int64 {
				s.is("commit", s.commitAs("", -1, offset, epoch), nil)
				return s.committed(9, false).Offset
			}
			s.writeDurably(10)
			goBack := mark(s)
			s.write(10)
			before := s.leaderEpoch()
			goBack()
			s.write(5)
			kit.Eq(t, "past the end, without an epoch", stored(20, -1), 10)
			s.write(10)
			kit.Eq(t, "with the old epoch", stored(20, before), 10)
			kit.Eq(t, "epoch that a client would repeat", s.committed(9, false).LeaderEpoch, -1)
			kit.Eq(t, "below the loss", stored(7, before), 7)
			kit.Eq(t, "with the new epoch", stored(20, s.leaderEpoch()), 20)
			time.Sleep(time.Hour)
			s.raw = s.connect()
			kit.Eq(t, "later, with an epoch that was left out", stored(21, 0), 21)
		}, restores, cuts)
	}
}

// An epoch that a client has left at 0, or keeps repeating, never takes its commit below the start of a loss. That of a
// member which has joined since is stored as it is.
func TestOldEpochRewindsNoCommit(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		stored := func(member string, generation int32, offset int64, epoch int32) int64 {
			s.is("commit", s.commitAs(member, generation, offset, epoch), nil)
			return s.committed(9, false).Offset
		}
		s.writeDurably(10)
		s.restartOn(s.disk.Crash())
		s.writeDurably(45)
		s.restartOn(s.disk.Crash())
		s.writeDurably(45)
		kit.Eq(t, "past the end, without a loss", stored("", -1, 101, 0), 101)
		s.restartOn(s.disk.Cut(vfs.Cut{}))
		s.writeDurably(20)
		kit.Eq(t, "below the loss", stored("", -1, 90, 1), 90)
		kit.Eq(t, "above the loss", stored("", -1, 110, 1), 100)
		member, generation := s.joinAlone(true)
		kit.Eq(t, "of a new member", stored(member, generation, 110, 0), 110)
	})
}

// Clients ignore a leader epoch that is lower than one that they know, and notice no loss with an equal one. So epochs
// and producer ids pass those of the original, and those of an earlier restore of the same backup.
func TestCountersPassTheLostTime(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.writeDurably(10)
		goBack := byRestore(s)
		for range 2 {
			for range 3 {
				s.write(2)
				s.restartOn(s.disk.Crash())
			}
			time.Sleep(10 * time.Second)
			known, id := s.leaderEpoch(), kit.Must(internals.Broker(s.eng).Producers.NewProducerID())(t)
			goBack()
			s.write(20)
			kit.Eq(t, "the epoch has risen", s.leaderEpoch() > known, true)
			kit.Eq(t, "the id has risen", kit.Must(internals.Broker(s.eng).Producers.NewProducerID())(t) > id, true)

			fetch := s.rig().fetchRequest(16, 0)
			fetch.Topics[0].Partitions[0].CurrentLeaderEpoch = known
			s.is("fetch", s.rig().fetched(fetch)[0].ErrorCode, kerr.FencedLeaderEpoch)
			end := call[*kmsg.OffsetForLeaderEpochResponse](s.raw, &kmsg.OffsetForLeaderEpochRequest{
				Version: 4, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{{
					Topic:      "t",
					Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{{CurrentLeaderEpoch: -1, LeaderEpoch: known}},
				}},
			}).Topics[0].Partitions[0]
			kit.Eq(t, "end of the known epoch", end.EndOffset, 10)
		}
	})
}

// A fetch session and the id of a topic from after the backup stand for nothing.
func TestSessionAndTopicIDAfterRestore(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		goBack := byRestore(s)
		kit.Check(t, s.eng.Admin().DeleteTopic(t.Context(), "t"))
		kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
		req := s.rig().fetchRequest(0, 0)
		req.Version, req.Topics[0].TopicID, req.SessionEpoch = 13, s.topicID(), newSession
		session := call[*kmsg.FetchResponse](s.raw, req).SessionID
		goBack()
		req.SessionID, req.SessionEpoch = session, 1
		s.is("session", call[*kmsg.FetchResponse](s.raw, req).ErrorCode, kerr.FetchSessionIDNotFound)
		req.SessionID, req.SessionEpoch = 0, newSession
		s.is("topic id", s.rig().fetched(req)[0].ErrorCode, kerr.UnknownTopicID)
	})
}

// An idempotent producer goes on with its sequence, once. Duplicates and later gaps are still found.
func TestSequenceAfterRestore(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		id := kit.Must(internals.Broker(s.eng).Producers.NewProducerID())(t)
		send := func(sequence int32) kmsg.ProduceResponseTopicPartition {
			b := stampedBatch(batch.Stamp{ProducerID: id, BaseSequence: sequence}, 1, time.Now().UnixMilli())
			return s.rig().produced(s.rig().produceRequest(b, 0))
		}
		for sequence := range int32(7) {
			send(sequence)
		}
		byRestore(s)()
		s.is("old sequence", send(0).ErrorCode, kerr.OutOfOrderSequenceNumber)
		kit.Eq(t, "offset of a duplicate", send(6).BaseOffset, 6)
		for range 2 {
			kit.Eq(t, "offset after the lost batches", send(50).BaseOffset, 7)
		}
		s.is("another gap", send(60).ErrorCode, kerr.OutOfOrderSequenceNumber)
	})
}

// Whatever a transactional producer has done since the backup, it cannot commit the rest of a transaction. It aborts
// and goes on, which fences the instances before it. A transaction that is open in the backup is aborted at the start.
func TestTxnAfterRestore(t *testing.T) {
	const whole = stepCommit + 1
	moments := map[string]struct{ backup, restore int }{ // in steps of the client; -1: before it has started
		"same transaction":  {2, 3},
		"later transaction": {2, whole + 3},
		"idle at backup":    {whole, 2*whole + 3},
		"only the commit":   {whole, whole + stepCommit},
		"unknown id":        {-1, 3},
	}
	for name, at := range moments {
		for _, version := range []int16{keepsEpoch, raisesEpoch} {
			t.Run(fmt.Sprint(name, " v", version), func(t *testing.T) {
				eachSetback(t, func(t *testing.T, s *site, mark setback) {
					goBack := func() {}
					if at.backup < 0 {
						goBack = mark(s)
					}
					zombie := s.newInstance(4)
					client := twoPhaseClient{version: version, acks: acksAll, producer: s.newInstance(4)}
					for step := range at.restore {
						if step == at.backup {
							goBack = mark(s)
						}
						client, _ = client.advance(s)
					}
					goBack()
					kit.Eq(t, "a transaction is open", s.hasOpenTxn(), false)
					want := s.committedValues()
					if at.backup >= 0 {
						s.is("init of a fenced instance", s.initTxn(4, zombie).ErrorCode, kerr.ProducerFenced)
					}
					_, code := client.advance(s)
					kit.Eq(t, codeName(code)+" is abortable", client.isAbortable(code), true)
					old := client
					client = client.startOver(s)
					kit.Eq(t, "after lost answers", old.startOver(s), client)
					s.is("init of an earlier instance", s.initTxn(4, zombie).ErrorCode, kerr.ProducerFenced)
					for range whole {
						client, code = client.advance(s)
						s.is("request of the next transaction", code, nil)
					}
					for n := range batchesPerTxn {
						want = append(want, txnValue(old.round, n))
					}
					kit.Eq(t, "records", s.committedValues(), want)
				}, map[string]setback{"restore": byRestore})
			})
		}
	}
}

// A commit that the backup has can be repeated, as programs do that commit in two phases.
func TestRepeatedCommitAfterRestore(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		p := s.newInstance(5)
		s.is("produce", s.produceInTxn(raisesEpoch, acksAll, p, 0, 0, "a"), nil)
		s.is("commit", s.endTxn(5, p, true).ErrorCode, nil)
		byRestore(s)()
		s.is("repeated commit", s.endTxn(5, p, true).ErrorCode, nil)
		next := s.newInstance(5)
		kit.Eq(t, "a new instance has a new producer id", next.ID > p.ID, true)
		later := txn.Producer{ID: p.ID, Epoch: next.Epoch}
		kit.Eq(t, "an instance of the lost time is fenced", s.addOffsets(4, later) != 0, true)
	})
}

// franz-go's consumers and producers run through a restore of a backup from before several crashes. The consumer gets
// every record that is written afterwards.
func TestFranzGoRunsThroughARestore(t *testing.T) {
	consumers := map[string][]kgo.Opt{
		"no group": nil,
		"classic":  {kgo.ConsumerGroup("g")},
		"static":   {kgo.ConsumerGroup("g"), kgo.InstanceID("i")},
		"KIP-848":  {kgo.ConsumerGroup("g"), kgo.ServerSideBalancer()},
	}
	for name, opts := range consumers {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				side := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial)}}
				reader := side.client(append(opts, kgo.ConsumeTopics("t"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
				seen := consumeValues(t, reader)
				producers := []*kgo.Client{
					side.client(kgo.StopProducerOnDataLossDetected()),
					side.client(kgo.TransactionalID("new")),
					side.client(kgo.TransactionalID("old"), kgo.MaxVersions(kversion.V3_6_0())),
				}
				write := func(prefix string, n int) (values []string) {
					for i := range n {
						values = append(values, prefix+strconv.Itoa(i))
						produceValue(t, producers[i%len(producers)], values[i])
					}
					time.Sleep(settleTime)
					return values
				}
				write("a", 6)
				goBack := byRestore(s)
				for range 2 {
					s.restartOn(s.disk.Crash())
					write("b", 6)
				}
				goBack()
				want := write("c", 18)
				time.Sleep(time.Minute)
				got := seen()
				kit.Eq(t, "skipped", slices.DeleteFunc(want, func(v string) bool { return slices.Contains(got, v) }), []string{})
				kit.Eq(t, "committed records", len(s.committedValues()), 6+18)
			})
		})
	}
}

// produceValue writes a record to partition 0. A transactional client may have to abort once.
func produceValue(t *testing.T, cl *kgo.Client, value string) {
	produce := func() error {
		return cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte(value)}).FirstErr()
	}
	if id, _ := cl.OptValues(kgo.TransactionalID)[1].(bool); !id {
		kit.Check(t, produce())
		return
	}
	kit.Check(t, cl.BeginTransaction())
	if produce() != nil {
		kit.Check(t, cl.EndTransaction(t.Context(), kgo.TryAbort))
		kit.Check(t, cl.BeginTransaction())
		kit.Check(t, produce())
	}
	kit.Check(t, cl.EndTransaction(t.Context(), kgo.TryCommit))
}

// consumeValues polls in the background. The result stops that, and returns the values.
func consumeValues(t *testing.T, cl *kgo.Client) func() []string {
	ctx, stop := context.WithCancel(t.Context())
	var values []string
	var polling sync.WaitGroup
	polling.Go(func() {
		for ctx.Err() == nil {
			cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
		}
	})
	return func() []string {
		stop()
		polling.Wait()
		return values
	}
}
