package stream_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// E4: a commit whose outcome is unknown, since the store failed under it, may have taken place: automatic commits do
// not go back behind it when the store works again.
func TestAutomaticCommitDoesNotGoBackBehindAnUnknownOne(t *testing.T) {
	for name, commit := range map[string]func(t *testing.T, m *member) error{
		"Commit": func(t *testing.T, m *member) error { return m.Commit(t.Context()) },
		"CommitOffsets": func(t *testing.T, m *member) error {
			return m.CommitOffsets(t.Context(), stream.Offsets{tp("a", 0): {Offset: 8}})
		},
		"CommitAsync": func(_ *testing.T, m *member) error {
			done := make(chan error, 1)
			m.CommitAsync(nil, func(_ stream.Offsets, err error) { done <- err })
			return <-done
		},
	} {
		for _, then := range []string{"poll", "close"} {
			t.Run(name+", then "+then, func(t *testing.T) {
				onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
					fill(t, eng, tp("a", 0), 0, 10)
					m := newMember(t, eng, stream.ConsumerConfig{CommitInterval: 3 * time.Minute})
					testkit.Eq(t, "polled", poll(t, m, 2), numbers(0, 2))
					testkit.Check(t, m.Commit(t.Context()))
					testkit.Eq(t, "polled", poll(t, m, 6), numbers(2, 8))
					failing(d.Sim, "/meta/", vfs.OpSync)
					wantErr(t, commit(t, m), stream.ErrOutcomeUnknown)
					d.Inject(nil)
					time.Sleep(time.Minute)
					testkit.Eq(t, "committed, as it turns out", committed(t, m, tp("a", 0)), 8)
					testkit.Check(t, m.Seek(tp("a", 0), 4))
					testkit.Eq(t, "polled", poll(t, m, 1), numbers(4, 5))
					if then == "poll" {
						time.Sleep(3 * time.Minute)
						testkit.Eq(t, "polled", poll(t, m, 1), numbers(5, 6))
						testkit.Eq(t, "committed by a poll", committed(t, m, tp("a", 0)), 8)
					}
					testkit.Check(t, m.Close(t.Context()))
					synctest.Wait()
					testkit.Eq(t, "committed", groupOf(t, eng).Offsets[tp("a", 0)].Offset, 8)
				})
			})
		}
	}
}

// E4: an unknown commit that would have gone back and did not take place does not keep automatic commits from going on.
func TestAutomaticCommitGoesOnAfterAnUnknownOne(t *testing.T) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		fill(t, eng, tp("a", 0), 0, 10)
		m := newMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Minute})
		testkit.Eq(t, "polled", poll(t, m, 5), numbers(0, 5))
		failing(d.Sim, "/meta/", vfs.OpSync)
		wantErr(t, m.CommitOffsets(t.Context(), stream.Offsets{tp("a", 0): {Offset: 1}}), stream.ErrOutcomeUnknown)
		d.Inject(nil)
		for n := range 3 {
			time.Sleep(2 * time.Minute)
			testkit.Eq(t, "polled", poll(t, m, 1), numbers(5+n, 6+n))
			testkit.Eq(t, "committed", committed(t, m, tp("a", 0)), int64(5+n))
		}
	})
}

// A commit of unknown outcome does not count as done (E4). If it was lost, the next automatic commit repeats it, even
// though the position has not moved.
func TestAutomaticCommitRepeatsALostOne(t *testing.T) {
	for _, then := range []string{"poll", "close"} {
		t.Run(then, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				fill(t, eng, tp("a", 0), 0, 10)
				m := newMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Minute})
				testkit.Eq(t, "polled", poll(t, m, 2), numbers(0, 2))
				testkit.Check(t, m.Commit(t.Context()))
				testkit.Eq(t, "polled", poll(t, m, 8), numbers(2, 10))
				failing(d.Sim, "/meta/", vfs.OpWrite)
				wantErr(t, m.Commit(t.Context()), stream.ErrOutcomeUnknown)
				d.Inject(nil)
				time.Sleep(2 * time.Minute)
				testkit.Eq(t, "offset after the lost commit", committed(t, m, tp("a", 0)), 2)
				if then == "poll" {
					testkit.Eq(t, "polled", poll(t, m, 1), nil)
				} else {
					testkit.Check(t, m.Close(t.Context()))
				}
				testkit.Eq(t, "offset after the next automatic commit", offsetOf(t, eng, tp("a", 0)), 10)
			})
		})
	}
}

// Asynchronous commits that are written together all report an unknown outcome of that write.
func TestAsynchronousCommitsShareAnUnknownOutcome(t *testing.T) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		fill(t, eng, tp("a", 0), 0, 10)
		c := newConsumer(t, eng, stream.ConsumerConfig{Group: "g", ManualCommit: true})
		errs := make(chan error, 3)
		c.CommitAsync(at(1), func(_ stream.Offsets, err error) { // the others queue up behind this callback
			report(t, err)
			failing(d.Sim, "/meta/", vfs.OpWrite)
			for i := range cap(errs) {
				c.CommitAsync(at(int64(2+i)), func(_ stream.Offsets, err error) { errs <- err })
			}
		})
		time.Sleep(time.Second)
		d.Inject(nil)
		time.Sleep(time.Minute)
		testkit.Eq(t, "callbacks", len(errs), cap(errs))
		for range cap(errs) {
			wantErr(t, <-errs, stream.ErrOutcomeUnknown)
		}
	})
}
