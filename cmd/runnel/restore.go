package main

import (
	"errors"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register((*app).restoreCommand) }

type restoreFlags struct {
	request ops.BackupRequest
	store   storeFlags
	at      time.Time // zero: the newest state
}

func (a *app) restoreCommand() *cobra.Command {
	var f restoreFlags
	c := dirCommand("restore", `Create a data directory from a backup or a remote copy

BACKUP is the directory of a backup, or the URL of a remote copy. It is not changed.
DIR must be missing or empty. Run the command as the user that will open DIR. Run it again if it was interrupted.
If a file of a backup is missing or differs, copy the backup again, or let 'runnel repair' keep what is valid.

`+storeHelp,
		"runnel restore /mnt/backups/data ./data\nrunnel restore s3://backups/shop ./data --at 2026-03-01T03:00:00Z",
		func(source string) error {
			if isURL(source) {
				return a.restoreRemote(source, f)
			}
			return a.restoreBackup(source, f)
		})
	a.pastTimeFlag(c, &f.at, "at", "restore a remote copy as it was at")
	f.store.addFlags(c)
	return withDestination(c, "BACKUP DIR", &f.request)
}

func (a *app) restoreBackup(dir string, f restoreFlags) error {
	if !f.at.IsZero() || len(f.store.keyFiles) > 0 {
		return errors.New("--at and --remote-key-file need the URL of a remote copy, such as s3://name/prefix or file:///path")
	}
	r, err := ops.Restore(a.ctx, dir, f.request, a.out)
	if err != nil {
		return err
	}
	return a.showCopied("restored", r)
}

func (a *app) restoreRemote(url string, f restoreFlags) error {
	if err := a.checkPast(f.at); err != nil {
		return err
	}
	store, err := f.store.open(a.ctx, url)
	if err != nil {
		return err
	}
	copied, asOf, err := ops.RestoreRemote(a.ctx, store, f.at, f.request, a.out)
	if err != nil {
		return err
	}
	r := struct {
		ops.Copied
		Time string `json:"time"`
	}{copied, formatTime(asOf)}
	return a.out.result(r, "restored %s with %s to %s as of %s, verified: %s copied, %s of metadata",
		english.Plural(r.Topics, "topic", ""), english.Plural(r.Partitions, "partition", ""), r.To, r.Time,
		formatSize(copied.Copied), formatSize(r.Metadata))
}
