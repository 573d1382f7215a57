package main

import (
	"errors"
	"path/filepath"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register((*app).backupCommand) }

func (a *app) backupCommand() *cobra.Command {
	var req ops.BackupRequest
	c := dirCommand("backup", `Make or update a verified backup

BACKUP must be missing, empty, or an older backup of DIR. An interrupted update keeps the older one.
An update reads only what has changed. Use --reread now and then, to notice a disk that has gone bad.
A running program writes the backup itself, with its own permissions, at 128 MiB/s by default.
On the same file system, finished segments are hard links, which do not protect against a bad disk.
On a file system without hard links, each update copies everything again.

Any tool may copy a backup while no update runs. Keep the modification times, which retention may use.
If the backup's file BACKUP has no lines that start with "file", an older version wrote it: use rsync --delete.`,
		"runnel backup ./data /mnt/backups/data\nrunnel backup ./data /mnt/backups/data --throttle 20MiB",
		func(dir string) error {
			return run(a, dir, ops.Backup, req, func(r ops.Copied) error { return a.showCopied("backed up", r) })
		})
	c.Flags().BoolVar(&req.NoHardLinks, "no-hard-links", false, "share no file with DIR")
	c.Flags().BoolVar(&req.Reread, "reread", false, "compare and verify everything, not only what has changed")
	return withDestination(c, "DIR BACKUP", &req)
}

// withDestination gives a command a second directory and --throttle.
func withDestination(c *cobra.Command, arguments string, req *ops.BackupRequest) *cobra.Command {
	c.Use = c.Name() + " " + arguments
	c.Args = func(c *cobra.Command, args []string) error {
		if len(args) != 2 || args[1] == "" {
			return usageError(c, "two directories are needed: %s", arguments)
		}
		if isURL(args[1]) {
			return usageError(c, urlForDirectory)
		}
		to, err := filepath.Abs(args[1])
		req.To = ops.Text(to)
		return err
	}
	c.ValidArgsFunction = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	c.Flags().Func("throttle", "`bytes` a second, such as 50MiB; -1: no limit", func(s string) error {
		n, err := notation.ParseSize(strings.TrimSuffix(s, "/s"))
		req.Rate = n
		if s == "-1" {
			req.Rate = -1
		} else if err != nil || n == 0 {
			return errors.New("want a size above 0, such as 50MiB, or -1")
		}
		return nil
	})
	return c
}

func (a *app) showCopied(verb string, r ops.Copied) error {
	return a.out.result(r, "%s %s with %s to %s, verified: %s copied, %s linked, %s reused, %s of metadata", verb,
		english.Plural(r.Topics, "topic", ""), english.Plural(r.Partitions, "partition", ""), r.To,
		formatSize(r.Copied), formatSize(r.Linked), formatSize(r.Reused), formatSize(r.Metadata))
}
