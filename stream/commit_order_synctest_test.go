package stream_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A commit that somebody waits for keeps its place between asynchronous ones that were called before and after it,
// whatever is on its way already.
func TestCommitKeepsItsPlaceBetweenAsynchronousOnes(t *testing.T) {
	for before := range 3 {
		t.Run(fmt.Sprint(before, " before"), func(t *testing.T) {
			onBusyDisk(t, func(t *testing.T, c stream.Consumer, release func(), _ func() int64) {
				a := &answered{}
				for i := range before {
					c.CommitAsync(at(int64(10+i)), a.done(fmt.Sprint(i)))
				}
				ended := make(chan error, 2)
				go func() { ended <- c.CommitOffsets(t.Context(), at(20)) }()
				synctest.Wait()
				c.CommitAsync(at(5), a.done("after"))
				c.CommitAsync(at(3), a.done("last"))
				synctest.Wait()
				release()
				testkit.Check(t, <-ended)
				synctest.Wait()
				testkit.Eq(t, "answers", len(a.said()), before+2)
				testkit.Eq(t, "committed", committed(t, c, tp("a", 0)), 3)
			})
		})
	}
}

// E4: an automatic commit that waits for the disk does not go back behind an explicit one that is called meanwhile.
func TestAutomaticCommitOnItsWayDoesNotGoBack(t *testing.T) {
	for name, commit := range map[string]func(t *testing.T, m *member) (ended chan error){
		"CommitAsync": func(_ *testing.T, m *member) chan error {
			ended := make(chan error, 1)
			m.CommitAsync(at(8), func(_ stream.Offsets, err error) { ended <- err })
			return ended
		},
		"CommitOffsets": func(t *testing.T, m *member) chan error {
			ended := make(chan error, 1)
			go func() { ended <- m.CommitOffsets(t.Context(), at(8)) }()
			return ended
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				fill(t, eng, tp("a", 0), 0, 10)
				m := newMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Second})
				testkit.Eq(t, "polled", poll(t, m, 5), numbers(0, 5))
				time.Sleep(time.Second)
				release := d.hang()
				defer release()
				polled := make(chan error, 1)
				go func() {
					_, err := m.Poll(t.Context(), 1)
					polled <- err
				}()
				synctest.Wait() // 5, which waits for the disk
				ended := commit(t, m)
				synctest.Wait()
				release()
				testkit.Check(t, <-ended)
				testkit.Check(t, <-polled)
				testkit.Eq(t, "committed", committed(t, m, tp("a", 0)), 8)
			})
		})
	}
}

// E4: asynchronous commits that are made together, and whose outcome is unknown, say so: one that fails otherwise has
// had no effect.
func TestAsynchronousCommitsSayThatTheirOutcomeIsUnknown(t *testing.T) {
	onSlowDisk(t, 1, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
		fill(t, eng, tp("a", 0), 0, 10)
		m := newMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
		m.turn(t)
		failing(d.Sim, "/meta/", vfs.OpSync)
		errs := make(chan error, 3)
		for i := range 3 {
			m.CommitAsync(at(int64(5+i)), func(_ stream.Offsets, err error) { errs <- err })
		}
		synctest.Wait()
		d.Inject(nil)
		time.Sleep(time.Minute)
		got := committed(t, m, tp("a", 0))
		for i := range int64(3) {
			if err := <-errs; got == 5+i && !isA(err, stream.ErrOutcomeUnknown) {
				t.Errorf("%d is committed, and the answer was: %v", got, err)
			}
		}
	})
}
