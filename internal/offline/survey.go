package offline

import (
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Finding is one thing that is wrong or worth knowing.
type Finding struct {
	Damage bool // otherwise a note
	kafka.TopicPartition
	File     string // relative to the directory
	Pos      int64  // in bytes
	From, To int64  // affected offsets, To exclusive; equal if there are none
	Problem  string
	Action   string // what Repair does about it; "" if nothing
}

// Options configures Check and Repair.
type Options struct {
	FS       vfs.FS
	Dir      string
	Report   func(Finding)     // called as the work goes on
	Progress func(bytes int64) // called with each amount of log that was read; may be nil
}

// Summary is the result of Check and Repair.
type Summary struct {
	Partitions      int
	Records, Bytes  int64  // in valid batches
	Damage, Actions int    // numbers of findings
	Kept            string // directory with the files that Repair has replaced or removed; "" if it changed nothing
}

// A survey is one pass over a directory.
type survey struct {
	Options
	Summary
	decoder
	ctx context.Context

	runnel string      // the valid text of RUNNEL
	store  *meta.Store // a copy in memory, which Repair edits
	engine meta.EngineState
	topics []meta.Topic
	// metaLost says that any value of the store may be outdated.
	metaLost bool
	// unclean says that the repaired store must not have the clean mark.
	unclean bool
	// The highest leader epoch and producer id in use.
	maxEpoch    int32
	maxProducer int64

	deleted    map[string]bool // ids of pending deletions
	renamed    map[kafka.TopicPartition]string
	quarantine map[kafka.TopicPartition][]*donor
	decisions  map[txnID]bool // outcomes of transactions; true: committed
	rebuild    []*partition
	undecided  []*partition               // intact, with open transactions that the store decides
	recovered  map[string]*recoveredTopic // by the name of the original
	moves      []string
	early      map[Finding]bool // of the current partition, reported during its scan
}

// Check reads everything in a directory and reports what it finds. An error means that the check is incomplete. It
// matches kafka.ErrLocked if an engine has the directory open.
func Check(ctx context.Context, o Options) (Summary, error) {
	o.FS = vfs.ReadOnly(o.FS)
	s := newSurvey(ctx, o)
	if err := s.checkUnlocked(); err != nil {
		return Summary{}, err
	}
	err := errors.Join(s.run(), s.close())
	if s.checkUnlocked() != nil {
		return Summary{}, errors.New("an engine has opened the directory meanwhile, so the findings are not reliable")
	}
	return s.Summary, err
}

func newSurvey(ctx context.Context, o Options) *survey {
	o.Dir = path.Clean(o.Dir)
	if o.Progress == nil {
		o.Progress = func(int64) {}
	}
	return &survey{
		Options: o, ctx: ctx, deleted: map[string]bool{}, renamed: map[kafka.TopicPartition]string{},
		quarantine: map[kafka.TopicPartition][]*donor{}, decisions: map[txnID]bool{},
		recovered: map[string]*recoveredTopic{},
	}
}

func (s *survey) close() (err error) {
	if s.store != nil {
		err, s.store = s.store.Close(), nil
	}
	return err
}

func (s *survey) checkUnlocked() error {
	held, pid, err := s.FS.Locked(s.abs(fileLock))
	if held {
		return fmt.Errorf("%w (process %d)", kafka.ErrLocked, pid)
	}
	if errors.Is(err, vfs.ErrNoLocks) {
		return nil
	}
	return err
}

func (s *survey) abs(names ...string) string { return path.Join(s.Dir, path.Join(names...)) }

func (s *survey) rel(name string) string {
	return strings.TrimPrefix(name, strings.TrimSuffix(s.Dir, "/")+"/")
}

func (s *survey) report(f Finding) {
	if f.Damage {
		s.Damage++
	}
	if f.Action != "" {
		s.Actions++
	}
	f.File = s.rel(f.File)
	s.Report(f)
}

const actionSetAside = "set it aside"

func (s *survey) setAside(name string) { s.moves = append(s.moves, s.rel(name)) }

func (s *survey) run() error {
	if more, err := s.checkRunnel(); !more {
		return err
	}
	for _, step := range []func() error{s.loadMeta, s.matchDirectories, s.listQuarantine} {
		if err := step(); err != nil {
			return err
		}
	}
	for _, t := range s.topics {
		for n := range int32(t.Partitions) {
			if err := s.checkPartition(t, n); err != nil {
				return fmt.Errorf("%s-%d: %w", t.Name, n, err)
			}
		}
	}
	if s.metaLost {
		s.rebuild = append(s.rebuild, s.undecided...)
	} else if err := s.abortOngoing(); err != nil {
		return err
	}
	for _, p := range s.rebuild { // last: another partition may show how a transaction has ended
		if err := p.resolveTxns(); err != nil {
			return fmt.Errorf("%s: %w", p.tp, err)
		}
	}
	return nil
}

var (
	validRunnel = regexp.MustCompile(`^runnel 1\nid [0-9a-f]{32}\nmeta (made|new)\n$`)
	otherFormat = regexp.MustCompile(`^runnel ([2-9]|[1-9]\d+)\n`)
)

// readRunnel returns the text of RUNNEL, "" if it is missing. It refuses a directory that is not an engine's.
func (s *survey) readRunnel() (string, error) {
	if _, err := s.FS.Stat(s.Dir); err != nil {
		return "", err
	}
	b, err := readFile(s.FS, s.abs(fileRunnel))
	if err := broker.CheckCopyFinished(string(b)); err != nil {
		return "", err
	}
	if format := otherFormat.Find(b); format != nil {
		return "", fmt.Errorf("%w: the directory has format %q, this version reads \"runnel 1\"",
			kafka.ErrUnsupported, format[:len(format)-1])
	}
	if validRunnel.Match(b) || interrupted.Match(b) || ignoreMissing(err) != nil {
		return string(b), err
	}
	lack := "it has no file " + fileRunnel
	if err == nil {
		lack = "its file " + fileRunnel + " is not an engine's"
	}
	infos, err := list(s.FS, s.abs(dirTopics))
	signs := []string{s.abs("BALLAST")}
	for _, i := range infos {
		signs = append(signs, s.abs(dirTopics, i.Name, fileMetadata))
	}
	for _, name := range signs {
		if ok, _ := exists(s.FS, name); ok {
			return string(b), nil
		}
	}
	return "", errors.Join(fmt.Errorf("%s is not a Runnel data directory: %s", s.Dir, lack), err)
}

// checkRunnel reports whether there is more to check.
func (s *survey) checkRunnel() (more bool, err error) {
	if s.runnel, err = s.readRunnel(); err != nil {
		return false, err
	}
	f := Finding{Damage: true, File: s.abs(fileRunnel), Problem: "missing or damaged", Action: "write it again"}
	switch {
	case interrupted.MatchString(s.runnel):
		f.Problem, f.Action = "a repair was interrupted", "finish that repair"
		s.report(f)
		return false, nil
	case !validRunnel.MatchString(s.runnel):
		s.report(f)
		id := newID()
		s.runnel = fmt.Sprintf("runnel 1\nid %x\nmeta made\n", id[:])
	}
	return strings.HasSuffix(s.runnel, "made\n"), nil
}
