package stream_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// B4: a call that waits for records lets another goroutine change what is read at once, in a group or not: a poll ends
// without records, a loop goes on with what there is then.
func TestWaitingPollLetsTheSubscriptionChange(t *testing.T) {
	type read func(t *testing.T, c stream.Consumer, yield func(n int, err error) bool)
	polls := map[string]read{
		"Poll": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for {
				if rs, err := c.Poll(t.Context(), 0); !yield(len(rs), err) {
					return
				}
			}
		},
		"PollInto": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for {
				if !yield(c.PollInto(t.Context(), make([]stream.Record, 1))) {
					return
				}
			}
		},
		"Records": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for _, err := range c.Records(t.Context()) {
				if !yield(1, err) {
					return
				}
			}
		},
		"Batches": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for rs, err := range c.Batches(t.Context(), 1, forever) {
				if !yield(len(rs), err) {
					return
				}
			}
		},
	}
	for name, read := range polls {
		for _, group := range []string{"", "g"} {
			for _, to := range []string{"Unsubscribe", "Assign"} {
				t.Run(name+" "+group+" "+to, func(t *testing.T) {
					streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
						create(t, eng, "a", 1)
						create(t, eng, "b", 1)
						fill(t, eng, tp("b", 0), 0, 1)
						c := newConsumer(t, eng, stream.ConsumerConfig{
							Group: group, Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: forever,
						})
						ended := make(chan error)
						go read(t, c, func(n int, err error) bool {
							if n == 0 && err == nil {
								return true
							}
							ended <- err
							return false
						})
						time.Sleep(time.Second)
						synctest.Wait()
						lasts(t, to, 0, func() {
							if to == "Assign" {
								testkit.Check(t, c.Assign(tp("b", 0)))
								testkit.Check(t, <-ended)
								return
							}
							testkit.Check(t, c.Unsubscribe())
							if err := <-ended; !errors.Is(err, stream.ErrNoSubscription) {
								t.Errorf("error %v", err)
							}
						})
						testkit.Check(t, c.Close(t.Context()))
					})
				})
			}
		}
	}
}
