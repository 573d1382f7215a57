package bucket

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/remote"
)

// An opener returns the store of a name. Stores of one name share only their objects, as if in two processes.
type opener func(t *testing.T, name string) remote.Store

// Every store keeps the promises of remote.Store.
func TestConformance(t *testing.T) {
	t.Run("dir", func(t *testing.T) {
		root := t.TempDir()
		conform(t, func(t *testing.T, name string) remote.Store {
			path := "/" + strings.TrimPrefix(filepath.ToSlash(filepath.Join(root, name)), "/")
			return open(t, (&url.URL{Scheme: "file", Path: path}).String())
		})
	})
	t.Run("encrypted", func(t *testing.T) {
		root := t.TempDir()
		conform(t, func(t *testing.T, name string) remote.Store {
			return kit.Must(remote.Encrypt(remote.Dir(filepath.Join(root, name)), make([]byte, 32)))(t)
		})
	})
	t.Run("fake", func(t *testing.T) {
		s := serve(t, (&fake{}).handle)
		conform(t, func(t *testing.T, name string) remote.Store { return open(t, s.storeURL(name)) })
	})
	t.Run("unfenced", func(t *testing.T) {
		s := serve(t, (&fake{ignoresCondition: true}).handle)
		conform(t, func(t *testing.T, name string) remote.Store { return open(t, s.storeURL(name)+"&unfenced") })
	})
	t.Run("minio", func(t *testing.T) {
		s := startMinIO(t)
		conform(t, func(t *testing.T, name string) remote.Store { return open(t, s.URL("Ü +%2B/"+name)) })
		conform(t, func(t *testing.T, name string) remote.Store { return open(t, s.URL("unfenced/"+name)+"&unfenced") })
	})
}

func conform(t *testing.T, open opener) {
	t.Run("objects", func(t *testing.T) { conformObjects(t, open(t, "objects")) })
	t.Run("sizes", func(t *testing.T) { conformSizes(t, open(t, "sizes")) })
	t.Run("listing", func(t *testing.T) { conformListing(t, open) })
	t.Run("races", func(t *testing.T) { conformRaces(t, open) })
	t.Run("names", func(t *testing.T) { conformNames(t, open(t, "names")) })
	t.Run("context", func(t *testing.T) { conformContext(t, open(t, "context")) })
}

func conformObjects(t *testing.T, store remote.Store) {
	ctx := t.Context()
	_, err := store.Get(ctx, "a/b")
	wantError(t, err, fs.ErrNotExist, "")
	kit.Check(t, store.Delete(ctx, "a/b"))

	data := []byte("first")
	kit.Check(t, store.Create(ctx, "a/b", data))
	kit.Eq(t, "the caller's bytes", string(data), "first")
	clear(data)
	clear(kit.Must(store.Get(ctx, "a/b"))(t))
	wantError(t, store.Create(ctx, "a/b", []byte("second")), fs.ErrExist, "")
	_, err = store.Get(ctx, "a")
	wantError(t, err, fs.ErrNotExist, "")
	kit.Check(t, store.Delete(ctx, "a"))
	kit.Eq(t, "object", string(kit.Must(store.Get(ctx, "a/b"))(t)), "first")

	kit.Check(t, store.Delete(ctx, "a/b"))
	_, err = store.Get(ctx, "a/b")
	wantError(t, err, fs.ErrNotExist, "")
	kit.Eq(t, "objects", kit.Must(list(t, store, "", ""))(t), nil)
	kit.Check(t, store.Create(ctx, "a/b", []byte("third")))
	kit.Eq(t, "object", string(kit.Must(store.Get(ctx, "a/b"))(t)), "third")
}

// A server may refuse a large object before it has read it. That must still come out as a taken name.
func conformSizes(t *testing.T, store remote.Store) {
	sizes := []int{0, 1 << 10, remote.MaxObjectBytes}
	if *withMinIO {
		sizes = append(sizes, 300<<10, 1<<20, 2<<20-1)
	}
	for _, size := range sizes {
		name := fmt.Sprint(size)
		data := bytes.Repeat([]byte("0123456"), size/7+1)[:size]
		kit.Check(t, store.Create(t.Context(), name, data))
		if *withMinIO {
			wantError(t, store.Create(t.Context(), name, data), fs.ErrExist, "")
		}
		kit.Eq(t, name+" bytes are equal", bytes.Equal(kit.Must(store.Get(t.Context(), name))(t), data), true)
		for o, err := range store.List(t.Context(), name, "") {
			if err != nil || o.Size < int64(size) || o.Size >= int64(size)+1024 || o.Time.IsZero() {
				t.Errorf("an object of %d bytes is listed as %+v, %v", size, o, err)
			}
		}
	}
	wantError(t, store.Create(t.Context(), "huge", make([]byte, object.MaxStoredBytes+1)), kafka.ErrInvalidConfig, "limit")
}

func conformListing(t *testing.T, open opener) {
	store := open(t, "list")
	kit.Check(t, open(t, "list2").Create(t.Context(), "neighbour", nil))
	names := []string{"a-b", "a/1/x", "a/10", "a/2", "a0", "b"} // "-" sorts before "/", and "0" after it.
	for _, name := range slices.Backward(names) {
		kit.Check(t, store.Create(t.Context(), name, nil))
	}
	for _, prefix := range []string{"", "a", "a/", "a/1", "b", "c/", "../"} {
		for _, after := range []string{"", "a", "a/", "a/1/x", "a/11", "b"} {
			var want []string
			for _, name := range names {
				if strings.HasPrefix(name, prefix) && name > after {
					want = append(want, name)
				}
			}
			kit.Eq(t, fmt.Sprintf("List(%q, %q)", prefix, after), kit.Must(list(t, store, prefix, after))(t), want)
		}
	}
	for o := range store.List(t.Context(), "a/", "") {
		kit.Eq(t, "first object", o.Name, "a/1/x")
		break
	}
}

// Of concurrent creates, exactly one succeeds, and its bytes stay.
func conformRaces(t *testing.T, open opener) {
	stores := []remote.Store{open(t, "races"), open(t, "races")}
	for round := range kit.Rounds(5, 200) {
		name := fmt.Sprintf("%d/object", round)
		errs := make([]error, 8)
		var racers sync.WaitGroup
		for i := range errs {
			racers.Go(func() { errs[i] = stores[i%2].Create(t.Context(), name, []byte{byte(i)}) })
		}
		racers.Wait()
		var winners []byte
		for i, err := range errs {
			if !errors.Is(err, fs.ErrExist) {
				kit.Check(t, err)
				winners = append(winners, byte(i))
			}
		}
		kit.Eq(t, "winners", winners, kit.Must(stores[0].Get(t.Context(), name))(t))
	}
}

func conformNames(t *testing.T, store remote.Store) {
	for _, name := range []string{"", "../a", "/a", "a/", "a//b", "A", `a\b`, "c:a", ".tmp/a", "a\n", strings.Repeat("a", 256)} {
		wantError(t, store.Create(t.Context(), name, nil), kafka.ErrInvalidConfig, "is not a valid name")
		wantError(t, store.Delete(t.Context(), name), kafka.ErrInvalidConfig, "is not a valid name")
		_, err := store.Get(t.Context(), name)
		wantError(t, err, kafka.ErrInvalidConfig, "is not a valid name")
	}
}

func conformContext(t *testing.T, store remote.Store) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	wantError(t, store.Create(ctx, "a", nil), context.Canceled, "")
	wantError(t, store.Delete(ctx, "a"), context.Canceled, "")
	_, err := store.Get(ctx, "a")
	wantError(t, err, context.Canceled, "")
	var errs []error
	for _, err := range store.List(ctx, "", "") {
		errs = append(errs, err)
	}
	kit.Eq(t, "errors of List", len(errs), 1)
	wantError(t, errs[0], context.Canceled, "")
}
