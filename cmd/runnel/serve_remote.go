package main

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/datadir"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// remoteFlags configure the remote copy of the command serve.
type remoteFlags struct {
	url     string
	store   storeFlags
	rank    *int64
	options stream.Remote
}

func (f *remoteFlags) addFlags(c *cobra.Command) {
	nameFlag(c, &f.url, "remote", "keep a copy at this `URL`, restore it into an empty DIR, and stand by while it has a writer")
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
func (f *remoteFlags) checkUsage(c *cobra.Command, _ []string) (err error) {
	c.Flags().Visit(func(given *pflag.Flag) {
		if f.url == "" && strings.HasPrefix(given.Name, "remote-") {
			err = fmt.Errorf("--%s needs --remote", given.Name)
		}
	})
	return err
}

// configureRemote adds the remote copy to o, if there is one. The channel gets the argument of Events.TakenOver.
func (a *app) configureRemote(o *stream.Options, f remoteFlags) (<-chan bool, error) {
	if f.url == "" {
		return nil, nil
	}
	store, err := f.store.open(a.ctx, f.url)
	if err != nil {
		return nil, err
	}
	o.Remote = &f.options
	o.Remote.Store = store
	if f.rank != nil {
		o.Remote.Rank = *f.rank
	}
	o.Remote.Progress = func(p stream.BackupProgress) {
		a.out.Progress(ops.Progress{What: "restoring", Done: p.Done, Total: p.Total, Bytes: true})
	}
	o.LockTimeout = maxDelay // a standby waits without limit
	takenOver := make(chan bool, 1)
	o.Events.TakenOver = func(handedOver bool) { takenOver <- handedOver }
	return takenOver, nil
}

var errFenced = errors.New("another instance has taken over the remote copy without a handover. What the copy lacked is " +
	"only in this directory, and the next start moves it to " + datadir.Superseded + "/")

// reportTakeover says why the server has ended.
func (a *app) reportTakeover(handedOver bool) error {
	if !handedOver {
		return errFenced
	}
	return a.out.result(map[string]bool{"handed_over": true}, "handed over to another instance, which has all data")
}
