package replica_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// wire is one direction of a link. Transfers take turns, a packet at a time.
type wire struct {
	bitsPerSecond atomic.Int64 // 0: no limit
	bytes         atomic.Int64 // also of transfers that were given up
	turn          chans.Mutex
}

func (w *wire) carry(ctx context.Context, size int) error {
	for left := int64(size); left > 0 && w.bitsPerSecond.Load() > 0; {
		packet := min(left, 16<<10)
		if err := w.turn.LockWithin(ctx); err != nil {
			return err
		}
		time.Sleep(time.Duration(packet*8) * time.Second / time.Duration(w.bitsPerSecond.Load()))
		w.turn.Unlock()
		w.bytes.Add(packet)
		left -= packet
	}
	return ctx.Err()
}

type slowStore struct {
	remote.Store
	up, down wire
}

func newSlowStore(store remote.Store, bitsPerSecond int64) *slowStore {
	s := &slowStore{Store: store}
	s.up.turn, s.down.turn = make(chans.Mutex, 1), make(chans.Mutex, 1)
	s.setRate(bitsPerSecond)
	return s
}

func (s *slowStore) setRate(bitsPerSecond int64) {
	s.up.bitsPerSecond.Store(bitsPerSecond)
	s.down.bitsPerSecond.Store(bitsPerSecond)
}

func (s *slowStore) Create(ctx context.Context, name string, data []byte) error {
	if err := s.up.carry(ctx, len(data)); err != nil {
		return err
	}
	return s.Store.Create(ctx, name, data)
}

func (s *slowStore) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := s.Store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	return data, s.down.carry(ctx, len(data))
}

// shipWithin is ship with a limit, since heartbeats would keep a hang going.
func (m *machine) shipWithin(limit time.Duration) {
	m.t.Helper()
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	kit.Check(m.t, m.WaitRemote(limited))
}

// The copy and its restore take little more than the link needs for the data. On the slowest link, the first transfers are lost. (R8)
func TestSlowLinks(t *testing.T) {
	kit.Slow(t)
	size := kit.Size(25<<20, 48<<20)
	for bitsPerSecond, lost := range map[int64]int64{3e6: 0, 5e5: 0, 3e4: int64(size)} {
		runWithStore(t, fmt.Sprint(bitsPerSecond), func(t *testing.T, store *memstore.Store) {
			link := newSlowStore(store, bitsPerSecond)
			defer time.Sleep(time.Minute) // the last packet of a transfer that was given up
			most := int64(size)*105/100 + lost
			enough := time.Duration(most*8/bitsPerSecond) * time.Second * 11 / 10
			m := newMachine(t, nil).open().write("a").fill("large", size).close().use(link).withRemote(stream.Remote{})
			m.open().shipWithin(enough)
			m.close()
			atMost(t, "bytes sent", link.up.bytes.Load(), most)
			if lost == 0 { // on the slowest link, heartbeats can time out behind the packets of the data
				kit.Eq(t, "lines about a store that works again", m.log.Count("works again"), 0)
			}

			link.down.bytes.Store(0)
			kit.Eq(t, "records", restored(t, link, newest), "a")
			atMost(t, "bytes received", link.down.bytes.Load(), most)
		})
	}
}

// When a fast link turns slow, little is sent twice, and the writer stays the writer. (R8)
func TestLinkThatTurnsSlow(t *testing.T) {
	for _, size := range []int{900 << 10, 17 << 20} {
		withStore(t, func(t *testing.T, store *memstore.Store) {
			link := newSlowStore(store, 0)
			m := newMachine(t, link).withRemote(stream.Remote{}).open().fill("large", 1<<20).ship()
			standby := newService(t, store, stream.Remote{}).start()
			link.setRate(5e5)
			m.fill("large", size).shipWithin(time.Hour)
			atMost(t, "bytes sent", link.up.bytes.Load(), int64(size)+3<<20)
			kit.Eq(t, "the standby has taken over", standby.isReady(), false)
		})
	}
}

// A standby on a slow link follows increments that take longer than its first timeout. (R8)
func TestStandbyOnASlowLink(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withRemote(stream.Remote{}).open().ship()
		standby := newService(t, store, stream.Remote{})
		link := newSlowStore(standby.view, 3e5)
		standby.options.Remote.Store = link
		standby.start()
		time.Sleep(time.Minute)
		const size, rounds = 900 << 10, 5
		for range rounds {
			m.fill("large", size).ship()
		}
		m.write("a").close()
		kit.Eq(t, "records", standby.readyWithin(3*time.Minute).read(events), "a")
		atMost(t, "bytes received", link.down.bytes.Load(), size*rounds*11/10)
	})
}

// An outage that swallows requests is not taken for a slow link, so the copy catches up soon after it. (R8)
func TestOutageIsNoSlowLink(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).withRemote(stream.Remote{}).open().fill("large", 2<<20).ship()
		view.Inject(memstore.Latency(100 * time.Hour))
		m.fill("large", 2<<20)
		time.Sleep(time.Hour)
		view.Inject(nil)
		m.shipWithin(6 * time.Minute)
	})
}
