package main

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// remoteFlags configure the remote copy of the command serve.
type remoteFlags struct {
	url     string
	store   storeFlags
	rank    *int64
	options stream.Remote
	stays   bool
}

func (f *remoteFlags) addFlags(c *cobra.Command) {
	nameFlag(c, &f.url, "remote", "keep a copy at this `URL`, restore it into an empty DIR, and stand by while it has a writer")
	nameFlag(c, &f.options.Name, "remote-name", "the service's `name`; it refuses another service's copy, and a mistake in the prefix")
	c.Flags().BoolVar(&f.options.Move, "remote-move", false, "let DIR leave its copy for an empty prefix")
	c.Flags().BoolVar(&f.stays, "remote-stay", false, "stand by again after another instance has taken over, and do not exit")
	c.Flags().BoolVar(&f.options.AutoRank, "remote-auto-rank", false, "use the time of DIR's first start as the rank")
	c.Flags().BoolVar(&f.options.Sync, "remote-sync", false, "acknowledge only what the remote copy has")
	c.Flags().BoolVar(&f.options.MustExist, "remote-must-exist", false, "fail if both the remote copy and DIR are empty")
	numberFlag(c, &f.rank, "remote-rank", math.MinInt64, "ask a writer with a lower `number` to hand over (default 0)")
	durationFlag(c, &f.options.Lease, "remote-lease", "a standby takes over after this `duration` of silence (default 30s)")
	durationFlag(c, &f.options.Keep, "remote-keep", "the `duration` of history that can be restored (default 24h)")
	durationFlag(c, &f.options.Interval, "remote-interval",
		"the least `duration` between two uploads (default 1s; with --remote-sync 100ms)")
	f.store.addFlags(c)
}

// checkUsage refuses flags that would have no effect.
func (f *remoteFlags) checkUsage(c *cobra.Command) (err error) {
	c.Flags().Visit(func(given *pflag.Flag) {
		if f.url == "" && strings.HasPrefix(given.Name, "remote-") {
			err = fmt.Errorf("--%s needs --remote", given.Name)
		}
	})
	return err
}

// configureRemote adds the remote copy to o.
func (a *app) configureRemote(o *stream.Options, f remoteFlags) (err error) {
	o.Remote = &f.options
	if o.Remote.Store, err = f.store.open(a.ctx, f.url); err != nil {
		return err
	}
	if f.rank != nil {
		o.Remote.Rank = *f.rank
	}
	o.Remote.Progress = func(p stream.BackupProgress) {
		a.out.Progress(ops.Progress{What: "restoring", Done: p.Done, Total: p.Total, Bytes: true})
	}
	return nil
}

var errFenced = errors.New("another instance has taken over the remote copy without a handover. What the copy lacked is " +
	"only in this directory, and the next start moves it to " + datadir.Superseded + "/")

// reportTakeover says why the server has ended. closeErr is the error from closing its engine.
func (a *app) reportTakeover(eng *stream.Engine, closeErr error) error {
	if !internals.Broker(eng).Remote.Writer().HasReleased() {
		return errors.Join(errFenced, closeErr)
	}
	if closeErr != nil {
		a.out.Notef("closing the directory: %v", closeErr)
	}
	return a.out.result(map[string]bool{"handed_over": true}, "handed over to another instance, which has all data")
}
