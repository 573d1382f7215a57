package main

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(verifyCommand, repairCommand) }

func verifyCommand(a *app) *cobra.Command {
	return dirCommand("verify", `Read everything and report damage

It changes nothing. What a crash can leave is a note, not damage.
A processor's lost state is damage, also after a repair, until it is restored.
A state is loaded only if its topic has lost offsets to a repair, SkipCorrupt, DeleteRecords or retention.
The load needs room for the state in TMPDIR.
Beside a running program it checks less, and needs inspect.Serve for the metadata.
Exit status: 0 without damage, 1 with damage, 2 if the check is incomplete.`,
		"runnel verify ./data",
		func(dir string) error {
			s, err := a.survey(dir, toVerify)
			if errors.Is(err, stream.ErrLocked) {
				s, err = a.verifyRunning(dir)
			}
			if err == nil {
				err = a.printSummary(s.Summary)
			}
			return s.withDamage(err, "'runnel repair' shows what can be done")
		})
}

// checkSummary is the result of verify or repair.
type checkSummary struct {
	offline.Summary
	lostStates int // how many of the damaged places are states of processors
}

// withDamage gives repairAdvice unless only states are lost.
func (s checkSummary) withDamage(err error, repairAdvice string) error {
	if s.Damage == s.lostStates {
		return withDamage(err, s.Damage, "a repair cannot bring back a processor's state, so follow the steps above")
	}
	return withDamage(err, s.Damage, repairAdvice)
}

// countAndPrint returns a function that adds a finding to s, and prints it.
func (a *app) countAndPrint(s *checkSummary) func(ops.Finding) error {
	return func(f ops.Finding) error {
		if f.Damage {
			s.Damage++
		}
		if f.Processor != "" {
			s.lostStates++
		}
		return a.printFinding(f)
	}
}

func (a *app) verifyRunning(dir string) (s checkSummary, err error) {
	s.Partitions = -1
	err = run(a, dir, ops.Verify, struct{}{}, a.countAndPrint(&s))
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
  fill the gap. If the end of a log is lost, new records continue from the old end, or 2^31 offsets later if that is unknown.
  A transaction that may have lost its end is aborted, unless there is proof of its commit.
  A batch's header is restored if the checksum confirms it, and an index is written again.
  A renamed segment or directory is renamed back if its name is certain, and otherwise set aside.

Processors:
  State in records that are given up is lost. The findings say how to get it back from a cache, so delete none.

The quarantine:
  Whole batches in DIR/quarantine go back to their offsets. If newer records may have taken those, the records that
  are known to be committed go to a new topic, such as orders.recovered1. 'runnel dump' shows the others.

Metadata:
  A new store gets the newest readable value of each key.
  A topic without readable settings gets the defaults, and partitions up to the last that has a directory.
  --delete-finished is suspended until you alter it, since a group or queue that needs the records may be forgotten.
  Deleted records may return if their segment still exists.
  Committed offsets and the sequences of named producers are the last readable ones, or none.
  Jobs that are not known to be finished run again, dead ones too. If a partition had jobs that were scheduled, held,
  retrying or dead, or that had an id, all its records run again from the first such job.
  Members of groups and transactional ids are forgotten, and Kafka clients continue as after a restore.`

func repairCommand(a *app) *cobra.Command {
	var apply bool
	c := dirCommand("repair", repairHelp,
		"runnel repair ./data\nrunnel repair ./data --apply",
		func(dir string) error {
			purpose := toPlan
			if apply {
				if err := ops.CheckOwner(dir); err != nil {
					return err
				}
				purpose = toRepair
			}
			s, err := a.survey(dir, purpose)
			if errors.Is(err, stream.ErrLocked) {
				return fmt.Errorf("stop the program before a repair: %w", err)
			}
			if err == nil {
				err = a.printSummary(s.Summary)
			}
			switch {
			case err != nil:
				return err
			case s.lostStates > 0 && !apply:
				return s.withDamage(nil, "nothing was changed; --apply repairs the files, and then says whether state is lost")
			case s.lostStates > 0 && s.Actions == 0:
				return a.out.textf("The files need no repair, but state is lost: recover it as described above.")
			case s.lostStates > 0:
				return a.out.textf("Repaired, but state is lost: recover it as described above. The old files and a report are in %s.", s.Kept)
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

// surveyPurpose says what a survey of a closed directory is for.
type surveyPurpose int

const (
	toVerify surveyPurpose = iota
	toPlan
	toRepair
)

// survey checks or repairs the files, then checks the states of processors, and prints the findings.
func (a *app) survey(dir string, purpose surveyPurpose) (s checkSummary, err error) {
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return s, ops.CheckDir(dir, ops.ReadAll)
	}
	tool := offline.Check
	if purpose == toRepair {
		tool = offline.Repair
	}
	disk := vfs.NewDisk()
	defer disk.Close()
	var states ops.StateCheck
	s.Summary, err = tool(a.ctx, offline.Options{
		FS: disk, Dir: vfs.NameOf(dir), Progress: a.bytesRead(),
		Report: func(f offline.Finding) {
			out := ops.Finding{
				Damage: f.Damage, Topic: f.Topic, File: ops.Text(f.File),
				Pos: f.Pos, From: f.From, To: f.To, Problem: f.Problem,
			}
			if f.Topic != "" {
				out.Partition = &f.Partition
			}
			if purpose != toVerify {
				out.Action = f.Action
			}
			if purpose != toRepair {
				states.Note(out)
			}
			_ = a.printFinding(out) // an error ends a.ctx
		},
	})
	if err != nil {
		return s, err
	}

	isVerdictKnown := s.Damage > 0 || purpose == toRepair
	err = a.checkStates(dir, &states, a.countAndPrint(&s))
	if err != nil && isVerdictKnown {
		a.out.Notef("the states of processors were not all checked, so run 'runnel verify' after the repair: %v", err)
		return s, a.ctx.Err()
	}
	return s, err
}

// checkStates runs a check on a closed directory. It opens an engine only if there is a state topic.
func (a *app) checkStates(dir string, states *ops.StateCheck, each func(ops.Finding) error) error {
	out := ops.Out[ops.Finding]{Observer: a.out, Send: each}
	if err := states.ReportDamaged(out); err != nil {
		return err
	}
	if found, err := fs.Glob(os.DirFS(dir), path.Join(datadir.Topics, kafka.StateTopicPrefix+"*")); len(found) == 0 {
		return err
	}
	engine, err := stream.Open(dir, &stream.Options{ReadOnly: true, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	return errors.Join(states.ReportLost(a.ctx, engine, out), engine.Close())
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
