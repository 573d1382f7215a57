package replica_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

func (s *service) probe() int {
	response := httptest.NewRecorder()
	s.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/readyz", nil))
	return response.Code
}

func (s *service) scrape() string {
	var text strings.Builder
	kit.Check(s.t, s.Instance.Metrics().WritePrometheus(&text))
	return text.String()
}

func notesIn(store *memstore.Store) (count int) {
	for _, o := range store.Objects("bases/") {
		count += strings.Count(o.Name, "standby")
	}
	return count
}

// A standby that cannot reach the store says so, and its writer misses it.
func TestStandbyShows(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		writer := newMachine(t, store).withRemote(stream.Remote{}).open()
		standbys := func() []int {
			m := writer.Metrics().Remote
			return []int{m.Standbys, m.SilentStandbys}
		}
		standby := newService(t, store, stream.Remote{}).start()
		for range kit.Size(5, 400) { // it stays in view over bases
			time.Sleep(lease + time.Second)
			kit.Eq(t, "standbys", standbys(), []int{1, 0})
		}
		kit.Eq(t, "notes", notesIn(store), 1)
		kit.Contains(t, standby.scrape(), "runnel_standby_failing 0\n", "runnel_standby_lag_seconds ")
		kit.Eq(t, "series of a standby", strings.Count(standby.scrape(), "# TYPE"), 2)
		kit.Eq(t, "the lag is short", standby.Instance.Metrics().Standby.Lag < 2*time.Second, true)

		standby.view.SetDown(true)
		time.Sleep(5 * lease)
		kit.Eq(t, "standbys", standbys(), []int{0, 1})
		kit.Contains(t, standby.scrape(), "runnel_standby_failing 1\n")
		kit.Eq(t, "the lag is long", standby.Instance.Metrics().Standby.Lag >= 5*lease, true)

		standby.view.SetDown(false)
		time.Sleep(2 * lease)
		kit.Eq(t, "standbys after the outage", standbys(), []int{1, 0})
		kit.Check(t, standby.end())
		time.Sleep(lease + time.Second)
		kit.Eq(t, "standbys after its end", standbys(), []int{0, 0})

		standby.start()
		time.Sleep(2 * lease)
		standby.crash()
		time.Sleep(time.Hour + lease)
		kit.Eq(t, "standbys an hour after a kill", standbys(), []int{0, 0})
		writer.restartAfter(day).restartAfter(2 * day)
		kit.Eq(t, "notes that are left", notesIn(store), 0)
	})
}

// With Sync, a writer that has lost the store turns unready before its standby takes over. Without a standby or Sync it stays ready.
// (R5)
func TestCutOffWriterTurnsUnready(t *testing.T) {
	for name, c := range map[string]struct{ sync, hasStandby bool }{"pair": {true, true}, "alone": {true, false}, "no Sync": {false, true}} {
		runWithStore(t, name, func(t *testing.T, store *memstore.Store) {
			writer := newService(t, store, stream.Remote{Sync: c.sync}).start()
			kit.Eq(t, "status at the start", (&service{Instance: new(stream.Instance)}).probe(), http.StatusServiceUnavailable)
			writer.readyWithin(time.Second).write("a")
			standby := newService(t, store, stream.Remote{Sync: c.sync})
			if c.hasStandby {
				standby.start()
			}
			time.Sleep(2 * lease)
			want := http.StatusOK
			if c.sync && c.hasStandby {
				want = http.StatusServiceUnavailable
			}

			writer.view.SetDown(true)
			standby.view.SetDown(true)
			time.Sleep(lease * 4 / 5)
			kit.Eq(t, "status in an outage", writer.probe(), want)
			writer.view.SetDown(false)
			standby.view.SetDown(false)
			time.Sleep(lease / 3)
			kit.Eq(t, "status after it", writer.probe(), http.StatusOK)
			if !c.hasStandby {
				return
			}

			writer.view.SetDown(true)
			standby.readyWithin(lease + 5*time.Second).write("b")
			kit.Eq(t, "status after the takeover", writer.probe(), want)
			writer.view.SetDown(false)
			time.Sleep(2 * lease)
			kit.Eq(t, "it stands by", writer.Instance.Metrics().Standby != nil, true)
			kit.Check(t, standby.end())
			kit.Eq(t, "records", writer.readyWithin(2*time.Second).read(events), "a b")
		})
	}
}
