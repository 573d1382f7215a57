package offline

import (
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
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
	Report   func(Finding)     // called with each finding during the work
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
	ctx       context.Context
	repairing bool

	runnelText string      // the valid text of RUNNEL
	store      *meta.Store // a copy in memory, which Repair edits
	engine     meta.EngineState
	topics     []meta.Topic
	// metaLost says that any value of the store may be outdated.
	metaLost bool
	// cutTxns holds the new states of the transactional ids whose open transaction the next engine must abort.
	cutTxns map[string]meta.Txn
	// The highest leader epoch and producer id in use.
	maxEpoch    int32
	maxProducer int64

	traces        traces
	deleted       map[string]bool                   // ids of pending deletions
	renamed       map[kafka.TopicPartition]string   // names of the directories that are not named after their partition
	quarantine    map[kafka.TopicPartition][]*donor // quarantined files with whole batches
	decisions     map[txnID]bool                    // outcomes of transactions; true: committed
	rebuild       []*partition                      // those that a repair writes again
	undecided     []*partition                      // intact, with open transactions that the store decides
	recovered     map[string]*recoveredTopic        // by the name of the original
	moves         []string                          // see repairJournal.Moves
	reportedEarly map[Finding]bool                  // of the current partition, reported during its scan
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
		err = s.store.Close()
		s.store = nil
	}
	return err
}

// checkUnlocked returns kafka.ErrLocked if an engine has the directory open. It does not take the lock.
func (s *survey) checkUnlocked() error {
	held, pid, err := s.FS.Locked(s.abs(datadir.FileLock))
	if held {
		return fmt.Errorf("%w (process %d)", kafka.ErrLocked, pid)
	}
	if errors.Is(err, vfs.ErrNoLocks) {
		return nil
	}
	return err
}

// abs joins names to the engine's directory. rel is its inverse.
func (s *survey) abs(names ...string) string { return path.Join(s.Dir, path.Join(names...)) }

func (s *survey) rel(name string) string {
	return strings.TrimPrefix(name, strings.TrimSuffix(s.Dir, "/")+"/")
}

// report counts a finding and passes it to Options.Report.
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

// setAside plans to move a file or directory to repair/<n>/old.
func (s *survey) setAside(name string) { s.moves = append(s.moves, s.rel(name)) }

// run checks the whole directory and plans the repair.
func (s *survey) run() error {
	if more, err := s.checkRunnel(); !more {
		return err
	}
	steps := []func() error{s.replayJournal, s.checkBackup, s.loadMeta, s.matchDirectories, s.listQuarantine, s.findTraces}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}

	for _, t := range s.topics {
		for n := range int32(t.Partitions) {
			if s.unused(t, n) {
				s.Partitions++
				continue
			}
			if err := s.checkPartition(t, n); err != nil {
				return fmt.Errorf("%s-%d: %w", t.Name, n, err)
			}
		}
	}

	if s.metaLost {
		s.rebuild = append(s.rebuild, s.undecided...)
		if err := s.keepFinished(); err != nil {
			return err
		}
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
	validRunnel = regexp.MustCompile(`^runnel [13]\nid [0-9a-f]{32}\nmeta (made|new)\n$`)
	otherFormat = regexp.MustCompile(`^runnel ([4-9]|[1-9]\d+)\n`)
)

// readRunnel returns the text of RUNNEL, "" if it is missing. It refuses a directory that is not an engine's.
func (s *survey) readRunnel() (string, error) {
	if _, err := s.FS.Stat(s.Dir); err != nil {
		return "", err
	}
	text, err := readFile(s.FS, s.abs(datadir.FileRunnel))
	if err := datadir.CheckCopyFinished(string(text)); err != nil {
		return "", err
	}
	if format := otherFormat.Find(text); format != nil {
		return "", datadir.UnknownFormat(string(format[:len(format)-1]))
	}
	_, plain := datadir.SplitJournal(string(text))
	text = []byte(plain)
	if validRunnel.Match(text) || interrupted.Match(text) || ignoreMissing(err) != nil {
		return string(text), err
	}

	// RUNNEL is missing or damaged. Continue only if other files show that the directory is an engine's.
	lack := "it has no file " + datadir.FileRunnel
	if err == nil {
		lack = "its file " + datadir.FileRunnel + " is not an engine's"
	}
	infos, err := list(s.FS, s.abs(datadir.Topics))
	signs := []string{s.abs("BALLAST")}
	for _, entry := range infos {
		signs = append(signs, s.abs(datadir.Topics, entry.Name, fileMetadata))
	}
	for _, name := range signs {
		if ok, _ := exists(s.FS, name); ok {
			return string(text), nil
		}
	}
	return "", errors.Join(fmt.Errorf("%s is not a Runnel data directory: %s", s.Dir, lack), err)
}

// checkRunnel checks the file RUNNEL, and reports whether there is more to check. There is not during an interrupted
// repair, or if the store was never created.
func (s *survey) checkRunnel() (more bool, err error) {
	if s.runnelText, err = s.readRunnel(); err != nil {
		return false, err
	}
	f := Finding{Damage: true, File: s.abs(datadir.FileRunnel), Problem: "missing or damaged", Action: "write it again"}
	switch {
	case interrupted.MatchString(s.runnelText):
		f.Problem = "a repair was interrupted"
		f.Action = "finish that repair"
		s.report(f)
		return false, nil
	case !validRunnel.MatchString(s.runnelText):
		s.report(f)
		s.runnelText = datadir.Raised(datadir.NewRunnel(true)) // the lost number may have been the highest
	}
	return strings.HasSuffix(s.runnelText, "made\n"), nil
}
