package txn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
)

// A crowd is many instances of a few ids, at work at the same time.
type crowd struct {
	*fixture
	mu   sync.Mutex
	told map[string]outcome
	had  map[Producer]bool
}

// work is what one instance does, over and over: it begins, and goes on until it is fenced.
func (c *crowd) work(p *producer, rng *rand.Rand, rounds int) {
	for n := range rounds {
		if p.now == (Producer{}) || rng.IntN(10) == 0 {
			p.now = Producer{}
			if err := p.init(); err != nil {
				c.may(err, kafka.ErrConcurrentTxns)
				c.rest(rng)
				continue
			}
			c.mu.Lock()
			if c.had[p.now] {
				c.Errorf("%v was handed out twice", p.now)
			}
			c.had[p.now] = true
			c.mu.Unlock()
		}
		value := fmt.Sprintf("%s/%p/%d", p.id, p, n)
		who := p.now
		err := p.write(value, part(rng.Int32N(3)), part(rng.Int32N(3)))
		if err == nil && rng.IntN(2) == 0 {
			err = p.offset("g", part(rng.Int32N(3)), int64(n))
		}
		if rng.IntN(4) == 0 {
			c.rest(rng)
		}
		commit := rng.IntN(4) > 0
		if err == nil {
			err = p.end(commit)
			for i := 0; errors.Is(err, kafka.ErrConcurrentTxns) && i < 100 || errors.Is(err, kafka.ErrMetaFailed) &&
				i < 100; i++ {
				c.rest(rng)
				err = p.end(commit)
			}
			if err == nil {
				c.mu.Lock()
				c.told[value] = map[bool]outcome{true: committed, false: aborted}[commit]
				c.mu.Unlock()
			}
		}
		switch {
		case err == nil:
		case errors.Is(err, kafka.ErrTxnAborted):
			if err := p.end(false); err != nil {
				c.may(err, kafka.ErrFenced, kafka.ErrConcurrentTxns)
				p.now = Producer{}
			}
		default:
			c.may(err, kafka.ErrFenced, kafka.ErrConcurrentTxns, kafka.ErrInvalidTxnState, kafka.ErrPartitionFailed)
			p.now = Producer{}
		}
		switch rng.IntN(20) {
		case 0:
			c.may(p.leave(), kafka.ErrFenced, kafka.ErrConcurrentTxns, kafka.ErrTxnAborted)
			p.now = Producer{}
		case 1:
			_, _ = c.c.List()
		case 2:
			_, err := c.c.Abort(bg, who)
			c.may(err, kafka.ErrInvalidTxnState, kafka.ErrConcurrentTxns)
		case 3:
			_, _ = c.c.Describe(p.id)
			c.c.Owner(p.now)
			c.c.Pending(Offset{"g", p0})
		case 4:
			_, _ = c.c.Expire(context.Background())
		}
	}
}

func (c *crowd) rest(rng *rand.Rand) { time.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond) }

// may requires that an error, if it is one, is of these kinds, or of the store's.
func (c *crowd) may(err error, kinds ...error) {
	c.Helper()
	for _, k := range append(kinds, kafka.ErrMetaFailed) {
		if err == nil || errors.Is(err, k) {
			return
		}
	}
	c.Error(err)
}

// D2, D4, D5: whatever many instances of some ids do at the same time, and whatever fails meanwhile, each transaction
// has one outcome, in all of its partitions, which is the one that its producer was told, and no producer and epoch is
// handed out twice. In the end nothing is open or pending.
func TestCrowd(t *testing.T) {
	first := testkit.Seed(t)
	for name, trouble := range map[string]func(c *crowd, rng *rand.Rand){
		"nothing": func(c *crowd, rng *rand.Rand) {},
		"markers": func(c *crowd, rng *rand.Rand) {
			c.logs.setHook(func(step string) error {
				if strings.HasPrefix(step, "mark "+fmt.Sprint(p0)) {
					return kafka.ErrPartitionFailed
				}
				return nil
			})
			c.rest(rng)
			c.logs.setHook(nil)
		},
		"store": func(c *crowd, rng *rand.Rand) {
			c.disk.Inject(hows[rng.IntN(2)].rule)
			time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
			c.disk.Inject(nil)
			if err := c.store.Err(); err != nil {
				_ = c.store.Recover(err)
			}
		},
		"logs": func(c *crowd, rng *rand.Rand) {
			p := part(rng.Int32N(3))
			c.logs.fail(p, rng.Float64())
			c.rest(rng)
			c.logs.reopen(c.c, p, c.epoch)
		},
		"held": func(c *crowd, rng *rand.Rand) {
			letGo := c.logs.hold(part(rng.Int32N(3)))
			c.rest(rng)
			letGo()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				c := &crowd{fixture: b, told: map[string]outcome{}, had: map[Producer]bool{}}
				var all sync.WaitGroup
				for i := range uint64(12) {
					all.Go(func() {
						p := b.local(fmt.Sprint("x", i%5))
						p.local = i%2 == 0
						c.work(p, rand.New(rand.NewPCG(first, i)), 60)
					})
				}
				done := make(chan struct{})
				var trouble1 sync.WaitGroup
				trouble1.Go(func() {
					rng := rand.New(rand.NewPCG(first, 99))
					for {
						select {
						case <-done:
							return
						case <-time.After(time.Duration(rng.IntN(2000)) * time.Millisecond):
							trouble(c, rng)
						}
					}
				})
				all.Wait()
				close(done)
				trouble1.Wait()
				synctest.Wait()
				b.advance(2*timeout + 2*maxBackoff)
				got := b.agrees()
				n := 0
				for v, o := range got {
					if o == open {
						b.Errorf("%s is open", v)
					}
					if told, ok := c.told[v]; ok {
						n++
						if told != o {
							b.Errorf("%s is %s, its producer was told %s", v, o, told)
						}
					}
				}
				for _, p := range []meta.PartitionID{p0, p1, p2} {
					b.wantPending("g", p, "")
				}
				if n < 50 {
					b.Errorf("%d transactions", n)
				}
			})
		})
	}
}
