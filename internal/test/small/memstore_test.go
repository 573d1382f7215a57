package small

import (
	"context"
	"errors"
	"io/fs"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream/remote"
)

func names(t *testing.T, s remote.Store, prefix, after string) (found []string) {
	for o, err := range s.List(t.Context(), prefix, after) {
		kit.Check(t, err)
		found = append(found, o.Name)
	}
	return found
}

// A store keeps the contract of remote.Store, and a clone keeps what the store had.
func TestMemstoreAndClone(t *testing.T) {
	s := memstore.New()
	var sizes []int
	s.OnChange(func(memstore.Change) { sizes = append(sizes, len(s.Clone().Objects(""))) })
	for _, name := range []string{"a/2", "b", "a/1"} {
		kit.Check(t, s.Create(t.Context(), name, []byte(name)))
	}
	kit.Eq(t, "taken", errors.Is(s.Create(t.Context(), "b", nil), fs.ErrExist), true)
	kit.Eq(t, "listed", names(t, s, "a/", ""), []string{"a/1", "a/2"})
	kit.Eq(t, "listed after", names(t, s, "", "a/1"), []string{"a/2", "b"})

	clone := s.Clone()
	s.Damage("b", memstore.FlipBit)
	kit.Check(t, s.Delete(t.Context(), "a/1"))
	_, err := s.Get(t.Context(), "a/1")
	kit.Eq(t, "missing", errors.Is(err, fs.ErrNotExist), true)
	kit.Eq(t, "damaged", string(s.Bytes("b")), "c")
	kit.Eq(t, "the clone's", string(clone.Bytes("b"))+string(clone.Bytes("a/1")), "ba/1")
	kit.Eq(t, "objects at each change", sizes, []int{1, 2, 3, 2})
	kit.Eq(t, "counts", s.Counts(), memstore.Counts{Creates: 4, Gets: 1, Lists: 2, Deletes: 1, BytesIn: 7})
}

// Each fault has the effect that it names, at the time that it names.
func TestMemstoreFaults(t *testing.T) {
	for name, c := range map[string]struct {
		fault       memstore.Fault
		err         error
		now, atLast bool // whether the object exists
	}{
		"none":          {memstore.Fault{}, nil, true, true},
		"failed":        {memstore.Fault{Err: memstore.ErrInjected}, memstore.ErrInjected, false, false},
		"lost response": {memstore.Fault{Err: memstore.ErrInjected, Applied: true}, memstore.ErrInjected, true, true},
		"late":          {memstore.Fault{Err: memstore.ErrInjected, Late: time.Hour}, memstore.ErrInjected, false, true},
		"twice":         {memstore.Fault{Twice: true}, fs.ErrExist, true, true},
		"slow request":  {memstore.Fault{Delay: time.Hour}, context.DeadlineExceeded, false, false},
		"slow response": {memstore.Fault{ResponseDelay: time.Hour}, context.DeadlineExceeded, true, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := memstore.New()
			v := s.View()
			v.Inject(func(memstore.Request) memstore.Fault { return c.fault })
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			kit.Eq(t, name+": the error", errors.Is(v.Create(ctx, "a", []byte("x")), c.err), true)
			kit.Eq(t, name+": exists at once", s.Bytes("a") != nil, c.now)
			v.Settle()
			kit.Eq(t, name+": exists at last", s.Bytes("a") != nil, c.atLast)
		})
	}
}

// A pause holds all requests of its view beyond their deadlines, and no request of another view.
func TestMemstorePause(t *testing.T) {
	for moment, stored := range map[memstore.Moment][]string{memstore.Before: nil, memstore.After: {"a"}} {
		synctest.Test(t, func(t *testing.T) {
			s := memstore.New()
			v := s.View()
			pause := v.PauseAt(1, moment)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			results := make(chan error, 2)
			go func() { results <- v.Create(ctx, "a", nil) }()
			<-pause.Reached()
			go func() { results <- v.Create(ctx, "b", nil) }()
			time.Sleep(time.Hour)
			kit.Eq(t, "returned in the pause", len(results), 0)
			kit.Eq(t, "stored in the pause", names(t, s.View(), "", ""), stored)
			pause.Resume()
			kit.Check(t, errors.Join(<-results, <-results))
			kit.Eq(t, "stored after it", names(t, v, "", ""), []string{"a", "b"})
		})
	}
}
