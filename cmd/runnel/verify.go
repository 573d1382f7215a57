package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(verifyCommand, repairCommand) }

func verifyCommand(a *app) *cobra.Command {
	return dirCommand("verify", `Read everything and report damage

It changes nothing. What a crash can leave is a note, not damage.
Beside a running program it checks less, and needs inspect.Serve for the metadata.
Exit status: 0 without damage, 1 with damage, 2 if the check is incomplete.`,
		"runnel verify ./data",
		func(dir string) error {
			s, err := a.survey(dir, offline.Check, false)
			if errors.Is(err, stream.ErrLocked) {
				s, err = a.verifyRunning(dir)
			}
			if err == nil {
				err = a.printSummary(s)
			}
			return withDamage(err, s.Damage, "'runnel repair' shows what can be done")
		})
}

func (a *app) verifyRunning(dir string) (s offline.Summary, err error) {
	s.Partitions = -1
	err = run(a, dir, ops.Verify, struct{}{}, func(f ops.Finding) error {
		if f.Damage {
			s.Damage++
		}
		return a.printFinding(f)
	})
	if errors.Is(err, stream.ErrLocked) {
		err = errors.New("the logs were checked, but the metadata cannot be read while the program runs")
	}
	return s, err
}

const repairHelp = `Show how damage would be repaired; with --apply, repair it

Stop the program first. No file is changed in place: each that is replaced or removed is kept in DIR/repair, with a
report. That needs free space for the segments that change and for a copy of the metadata; without it nothing changes.
Run an interrupted repair again. A repaired backup is a data directory, which later backups do not update.

Records:
  The offsets of damaged or missing records become a gap, and other records keep theirs. A named producer does not
  fill the gap. If the end of a log is lost, new records go on from the old end, or 2^31 offsets later if that is unknown.
  A transaction that may have lost its end is aborted, unless there is proof of its commit.
  A batch's header is restored if the checksum confirms it, and an index is written again.
  A renamed segment or directory is renamed back if its name is certain, and otherwise set aside.

The quarantine:
  Whole batches in DIR/quarantine go back to their offsets. If newer records may have taken those, the records that
  are known to be committed go to a new topic, such as orders.recovered1. 'runnel dump' shows the others.

Metadata:
  A new store gets the newest readable value of each key.
  A topic without readable settings gets the defaults, and partitions up to the last that has a directory.
  --delete-finished is turned off, since a group or queue that needs the records may be forgotten.
  Deleted records may return if their segment still exists.
  Committed offsets and the sequences of named producers are the last readable ones, or none.
  Jobs that are not known to be finished run again, dead ones too. If a partition had jobs that were waiting, were
  dead or had an id, all its records run again from the first such job.
  Members of groups and transactional ids are forgotten, and Kafka clients go on as after a restore.`

func repairCommand(a *app) *cobra.Command {
	var apply bool
	c := dirCommand("repair", repairHelp,
		"runnel repair ./data\nrunnel repair ./data --apply",
		func(dir string) error {
			tool := offline.Check
			if apply {
				if err := ops.CheckOwner(dir); err != nil {
					return err
				}
				tool = offline.Repair
			}
			s, err := a.survey(dir, tool, true)
			if errors.Is(err, stream.ErrLocked) {
				return fmt.Errorf("stop the program before a repair: %w", err)
			}
			if err == nil {
				err = a.printSummary(s)
			}
			switch {
			case err != nil:
				return err
			case s.Actions == 0:
				return a.out.textf("Nothing to repair.")
			case apply:
				return a.out.textf("Repaired. The old files and a report are in %s.", s.Kept)
			case s.Damage > 0:
				return withDamage(nil, s.Damage, "nothing was changed; --apply repairs it")
			}
			return a.out.textf("Nothing was changed. The directory works as it is; --apply performs these steps.")
		})
	c.Flags().BoolVar(&apply, "apply", false, "change the directory")
	return c
}

// survey runs offline.Check or offline.Repair, and prints the findings.
func (a *app) survey(
	dir string, tool func(context.Context, offline.Options) (offline.Summary, error), actions bool,
) (offline.Summary, error) {
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return offline.Summary{}, ops.CheckDir(dir, ops.ReadAll)
	}
	disk := vfs.NewDisk()
	defer disk.Close()
	return tool(a.ctx, offline.Options{
		FS: disk, Dir: vfs.NameOf(dir), Progress: a.bytesRead(),
		Report: func(f offline.Finding) {
			out := ops.Finding{
				Damage: f.Damage, Topic: f.Topic, File: ops.Text(f.File),
				Pos: f.Pos, From: f.From, To: f.To, Problem: f.Problem,
			}
			if f.Topic != "" {
				out.Partition = &f.Partition
			}
			if actions {
				out.Action = f.Action
			}
			_ = a.printFinding(out) // an error ends a.ctx
		},
	})
}

// bytesRead returns a function that adds bytes to the progress line.
func (a *app) bytesRead() func(int64) {
	p := ops.Progress{What: "read", Bytes: true}
	return func(n int64) {
		if p.Done += n; p.Done>>20 != (p.Done-n)>>20 {
			a.out.Progress(p)
		}
	}
}

func (a *app) printFinding(f ops.Finding) error {
	kind := "note"
	if f.Damage {
		kind = "damage"
	}
	text := offline.Finding{File: string(f.File), Pos: f.Pos, From: f.From, To: f.To, Problem: f.Problem}
	if err := a.out.result(f, "%s: %s", kind, text.String()); err != nil || f.Action == "" {
		return err
	}
	return a.out.textf("  repair: %s", f.Action)
}

// printSummary prints the last result. A negative number of partitions stands for a running program's answer.
func (a *app) printSummary(s offline.Summary) error {
	fields, text := map[string]any{"damaged": s.Damage}, "The running program has checked its directory"
	if s.Partitions >= 0 {
		fields["partitions"] = s.Partitions
		fields["records"] = s.Records
		fields["bytes"] = s.Bytes
		text = fmt.Sprintf("Checked %s with %s %s (%s)", english.Plural(s.Partitions, "partition", ""),
			humanize.Comma(s.Records), english.PluralWord(int(min(s.Records, 2)), "record", ""), formatSize(s.Bytes))
	}
	if s.Kept != "" {
		fields["kept"] = ops.Text(s.Kept)
	}
	if s.Damage == 0 {
		text += ": no damage"
	}
	return a.out.result(map[string]any{"summary": fields}, "%s.", text)
}

// withDamage adds the error that gives exitDamage, if damage was found.
func withDamage(err error, places int, advice string) error {
	if places == 0 {
		return err
	}
	return errors.Join(err, damageError(fmt.Sprintf("damage in %s; %s", english.Plural(places, "place", ""), advice)))
}
