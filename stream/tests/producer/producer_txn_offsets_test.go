package producer_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The new owner of a partition does not read it while a transaction has a pending offset there, and reports why. It
// reads other partitions. However the transaction ends, the waiting poll resumes: at the new offset after a commit,
// otherwise at the previous one (D5, E5).
func TestReaderWaitsForAPendingOffset(t *testing.T) {
	for name, decide := range map[string]func(t *testing.T, eng *stream.Engine, p stream.Producer,
		tx stream.Txn) (committed bool){
		"Commit": func(t *testing.T, _ *stream.Engine, _ stream.Producer, tx stream.Txn) bool {
			kit.Check(t, tx.Commit(t.Context()))
			return true
		},
		"Abort": func(t *testing.T, _ *stream.Engine, _ stream.Producer, tx stream.Txn) bool {
			kit.Check(t, tx.Abort(t.Context()))
			return false
		},
		"the timeout": func(*testing.T, *stream.Engine, stream.Producer, stream.Txn) bool {
			time.Sleep(time.Minute)
			return false
		},
		"Close": func(t *testing.T, _ *stream.Engine, p stream.Producer, _ stream.Txn) bool {
			kit.Check(t, p.Close(t.Context()))
			return false
		},
		"a new instance": func(t *testing.T, eng *stream.Engine, _ stream.Producer, _ stream.Txn) bool {
			rig.TxnProducer(t, eng, "x")
			return false
		},
	} {
		for _, before := range []int64{-1, 2} { // the offset that was committed before
			t.Run(fmt.Sprintf("%s, before %d", name, before), func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					rig.Fill(t, eng, rig.TP("a", 0), 0, 9)
					if before >= 0 {
						kit.Check(t, eng.Admin().SetOffsets(t.Context(), "g", rig.OffsetAt(rig.TP("a", 0), before)))
					}
					first := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
					rig.PollUntilStable(t, eng, first)
					p := rig.TxnProducer(t, eng, "x")
					tx := rig.Begin(t, p)
					kit.Check(t, tx.SendOffsets(t.Context(), first.Group(), rig.OffsetAt(rig.TP("a", 0), 5)))
					kit.Check(t, first.Close(t.Context()))

					next := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true, MaxWait: time.Hour})
					rig.Fill(t, eng, rig.TP("a", 1), 100, 101)
					kit.Eq(t, "read of the other partition", rig.Poll(t, next, 9), rig.Numbers(100, 101))
					text := rig.Explained(t, eng, rig.TP("a", 0), map[string]stream.Consumer{"next": next})
					if !strings.Contains(text, "next") || !strings.Contains(text, "transaction x") {
						t.Errorf("explained: %s", text)
					}
					polled := make(chan []string, 1)
					go func() { polled <- rig.Poll(t, next, 99) }()
					synctest.Wait()
					select {
					case vs := <-polled:
						t.Fatalf("the poll returns %v", vs)
					default:
					}
					if before >= 0 {
						kit.Eq(t, "offset while it is pending", rig.OffsetOf(t, eng, rig.TP("a", 0)), before)
					}
					from := max(0, int(before))
					if decide(t, eng, p, tx) {
						from = 5
					}
					synctest.Wait()
					select {
					case vs := <-polled:
						kit.Eq(t, "read", vs, rig.Numbers(from, 9))
					default:
						t.Error("the poll does not wake up")
						rig.Fill(t, eng, rig.TP("a", 1), 101, 102)
						<-polled
					}
					if text := rig.Explained(t, eng, rig.TP("a", 0), nil); strings.Contains(text, "transaction") {
						t.Errorf("explained: %s", text)
					}
					kit.Check(t, next.Commit(t.Context()))
					kit.Eq(t, "offset", rig.Committed(t, next, rig.TP("a", 0)), 9)
				})
			})
		}
	}
}

// A poll that times out waiting for a pending offset returns no records and no error (D5).
func TestPollOfAPendingOffsetReturnsNothing(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		tx := rig.Begin(t, rig.TxnProducer(t, eng, "x"))
		kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 2)))
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, MaxWait: time.Second})
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		began := time.Now()
		kit.Eq(t, "polled", rig.Poll(t, c, 9), []string{})
		if took := time.Since(began).Round(time.Millisecond); took < time.Second || took > 1010*time.Millisecond {
			t.Errorf("the poll took %v", took)
		}
		kit.Check(t, tx.Commit(t.Context()))
		kit.Eq(t, "polled", rig.Poll(t, c, 9), rig.Numbers(2, 3))
	})
}

// An automatic commit of earlier polls never rewinds an offset that a transaction has committed. An aborted transaction
// changes nothing (D5, E4).
func TestAutomaticCommitsBesideTxns(t *testing.T) {
	for _, commit := range []bool{true, false} {
		t.Run(fmt.Sprint("commit ", commit), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
				rig.Fill(t, eng, rig.TP("a", 1), 0, 10)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: 10 * time.Second})
				rig.PollUntilStable(t, eng, m)
				m.Read()
				tx := rig.Begin(t, rig.TxnProducer(t, eng, "x"))
				kit.Check(t, tx.SendOffsets(t.Context(), m.Group(), rig.OffsetAt(rig.TP("a", 0), 7)))
				time.Sleep(11 * time.Second)
				kit.Eq(t, "polled", rig.Poll(t, m, 9), []string{})
				kit.Eq(t, "offset of the other partition", rig.Committed(t, m, rig.TP("a", 1)), 10)
				if commit {
					kit.Check(t, tx.Commit(t.Context()))
				} else {
					before := rig.Committed(t, m, rig.TP("a", 0))
					kit.Check(t, tx.Abort(t.Context()))
					kit.Eq(t, "offset", rig.Committed(t, m, rig.TP("a", 0)), before)
				}
				kit.Check(t, m.Close(t.Context()))
				if o := rig.OffsetOf(t, eng, rig.TP("a", 0)); o != 10 && (!commit || o != 7) {
					t.Errorf("offset %d in the end", o)
				}
			})
		})
	}
}
