package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// pastTimeFlag adds a flag for a time that is not in the future.
func (a *app) pastTimeFlag(c *cobra.Command, t *time.Time, name, usage string) {
	c.Flags().Func(name, usage+" this `time`, in UTC unless it has a zone, or this long ago, like 15m", func(s string) error {
		ms, err := a.parsePastTime(s)
		*t = time.UnixMilli(ms)
		return err
	})
}

// checkPast refuses a time in the future. A local time without its zone would otherwise restore the very mistake that the user wants
// to undo.
func (a *app) checkPast(at time.Time) error {
	if at.After(a.now()) {
		return fmt.Errorf("--at %s is in the future; a time without a zone is in UTC", formatTime(at))
	}
	return nil
}

// remotePoint is a result of remote points; see replica.Point.
type remotePoint struct {
	At    string `json:"at"`
	Event string `json:"event"`
}

func (a *app) pointsCommand() *cobra.Command {
	var since time.Time
	c := a.storeCommand("points", `List what was deleted when, and the times to go back to

Each line has the last time before an event. Pass that to 'runnel remote rewind' or 'runnel restore' with --at.
It lists deleted topics, records, offsets and queues, and each start of a writer, but no changes of single jobs.
It reads each upload of the history, so give --since for a busy service.`,
		"runnel remote points s3://backups/shop --since 2h", func(store remote.Store) error {
			table := a.out.table("AT", "WHAT HAPPENS NEXT")
			return replica.Points(a.ctx, &progressStore{Store: store, out: a.out}, since, func(p replica.Point) error {
				at := formatTime(p.Before)
				return table.row(remotePoint{at, p.Event}, at, p.Event)
			})
		})
	a.pastTimeFlag(c, &since, "since", "begin at")
	return c
}

func (a *app) rewindCommand() *cobra.Command {
	var at time.Time
	var workDir string
	c := a.storeCommand("rewind", `Take a remote copy and its service back to an earlier time

It restores that time into --work-dir, and makes it the newest state of the copy, under the same prefix. The writer is
closed or fenced, and a standby or a restarted instance continues from there, within a lease.
The history stays, so a rewind can be undone.
As after any restore, jobs that have ended since then run again. If the command is interrupted, run it again.`,
		"runnel remote rewind s3://backups/shop --at 2026-03-01T03:00:00Z", func(store remote.Store) error {
			return a.rewind(store, at, workDir)
		})
	a.pastTimeFlag(c, &at, "at", "go back to")
	_ = c.MarkFlagRequired("at")
	nameFlag(c, &workDir, "work-dir", "a `directory` with room for the data (default: the temporary one)")
	return c
}

func (a *app) rewind(store remote.Store, at time.Time, workDir string) (err error) {
	if err := a.checkPast(at); err != nil {
		return err
	}
	work, err := os.MkdirTemp(workDir, "runnel-rewind-")
	if err != nil {
		return fmt.Errorf("cannot create a directory to restore into: %w; set --work-dir to a writable directory on a disk", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	dir := filepath.Join(work, "data")
	progress := func(p stream.BackupProgress) {
		a.out.Progress(ops.Progress{What: "restoring", Done: p.Done, Total: p.Total, Bytes: true})
	}
	restored, err := stream.RestoreRemote(a.ctx, store, dir, at, stream.BackupOptions{Progress: progress})
	if err != nil {
		return err
	}

	// A shorter Keep than the service's would delete a part of its history.
	o := stream.Options{Remote: &stream.Remote{Store: store, Keep: maxDelay}, WallClock: a.clock, Logger: a.warnings()}
	hidden.Of(&o).Rewinds = true
	eng, err := stream.OpenContext(a.ctx, dir, &o)
	if err != nil {
		return err
	}
	err = eng.WaitRemote(a.ctx)
	writer := internals.Broker(eng).Remote.Writer()
	undo := writer.AwaitPredecessor(a.ctx)
	if refusal := writer.KeyErr(); refusal != nil {
		a.out.Notef("%v", refusal)
	}
	if err := errors.Join(err, eng.Close()); err != nil {
		return err
	}
	r := map[string]string{"time": formatTime(restored.Time), "undo": formatTime(undo)}
	return a.out.result(r, "the copy continues from its state of %s; to undo that, rewind to %s", r["time"], r["undo"])
}
