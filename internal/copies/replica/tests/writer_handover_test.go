package replica_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// A writer whose copy has stalled hands over only when that has caught up, and says why it waits. (R5)
func TestHandoverWaitsForTheCopy(t *testing.T) {
	kit.Slow(t)
	for cause, stall := range map[string]func(*vfs.Sim, *memstore.View){
		"permission denied": func(_ *vfs.Sim, view *memstore.View) { view.Inject(refuse(memstore.Create, "data/")) },
		"read error": func(disk *vfs.Sim, _ *memstore.View) {
			disk.Inject(vfs.Failing(vfs.OpRead, "", errors.New("read error")))
		},
	} {
		runWithStore(t, cause, func(t *testing.T, store *memstore.Store) {
			var logged bytes.Buffer
			view := store.View()
			writer := newMachine(t, view)
			writer.options.Logger = slog.New(slog.NewTextHandler(&logged, nil))
			writer.open().write("a").ship().write("b").fill("large", 1100<<10)
			disk := writer.disk
			stall(disk, view)
			time.AfterFunc(10*time.Minute, func() {
				disk.Inject(nil)
				view.Inject(nil)
			})

			next := newMachine(t, store)
			next.options.Remote.Rank = 1
			kit.Eq(t, "records", next.open().read(events), "a b")
			writer.close()
			_, rest, _ := strings.Cut(logged.String(), "the handover waits")
			line, _, _ := strings.Cut(rest, "\n")
			kit.Eq(t, "the cause is logged", strings.Contains(line, cause), true)
		})
	}
}

// A successor syncs its download while the writer still works. So one whose disk fails does not take the engine from it.
func TestSuccessorSyncsBeforeItAsks(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		writer := newMachine(t, store).withRemote(stream.Remote{}).open().write("a").ship()
		next := newMachine(t, store).withRemote(stream.Remote{Rank: 1})
		next.options.LockTimeout = time.Minute
		next.disk.Inject(vfs.Failing(vfs.OpSync, "00000000000000000000.log", errors.New("write error")))
		kit.Contains(t, fmt.Sprint(next.tryOpen()), "write error")

		time.Sleep(time.Minute)
		writer.write("b").close()
		kit.Eq(t, "records", restored(t, store, time.Time{}), "a b")
	})
}
