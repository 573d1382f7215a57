package web_test

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The overview shows the lag of the remote copy, and its error as text for as long as that lasts.
func TestRemoteCopy(t *testing.T) {
	store := memstore.New().View()
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		kit.Check(t, eng.WaitRemote(t.Context()))
		shows(t, get(t, h, "?"), "Healthy", "Remote copy", "working")

		store.Inject(func(memstore.Request) memstore.Fault { return memstore.Fault{Err: errors.New("no luck " + odd)} })
		streamtest.Produce(t, eng, "t", "a")
		time.Sleep(10*time.Minute + 30*time.Second)
		shows(t, get(t, h, "?"), "Copy failing", "no luck", "10 minutes")

		store.Inject(nil)
		time.Sleep(time.Minute)
		shows(t, get(t, h, "?"), "Healthy", "working")

		without := get(t, localPage(streamtest.New(t), nil), "?")
		kit.Eq(t, "shown without a copy", strings.Contains(without, "Remote copy"), false)
	}, streamtest.WithRemote(stream.Remote{Store: store}))
}

// The overview shows each standby, and does not call a writer healthy whose standby has fallen silent.
func TestStandby(t *testing.T) {
	store := memstore.New()
	writersView := store.View()
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		h := localPage(eng, nil)
		shows(t, get(t, h, "?"), "<dt>Standby</dt><dd>none")
		time.Sleep(10 * time.Second) // so that the standby replaces no note at the instant at which the writer reads it
		view := store.View()
		standby := stream.Instance{Dir: "/standby", Options: stream.Options{Remote: &stream.Remote{Store: view, Rank: -7}}}
		internals.SetFS(&standby.Options, vfs.NewSim(1))
		streamtest.Go(t, func(ctx context.Context) error {
			return standby.Run(ctx, func(context.Context, *stream.Engine) error { return nil })
		})
		time.Sleep(time.Minute)
		shows(t, get(t, h, "?"), "Healthy", "rank -7: following")

		// To the writer, this is a standby that replaces each note between the listing and the read.
		writersView.Inject(func(r memstore.Request) (fault memstore.Fault) {
			if r.Op == memstore.Get && strings.Contains(r.Name, "standby") {
				fault.Err = fs.ErrNotExist
			}
			return fault
		})
		time.Sleep(2 * time.Minute)
		shows(t, get(t, h, "?"), "Healthy", "rank -7: following")

		view.SetDown(true)
		time.Sleep(10 * time.Minute)
		shows(t, get(t, h, "?"), "Standby silent", "rank -7: silent for ")
	}, streamtest.WithRemote(stream.Remote{Store: writersView}))
}
