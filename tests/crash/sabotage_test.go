//go:build sabotage

package crash

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
)

// catch is the test that detects a switch, the -scale that this takes, and the start of the failure message.
type catch struct {
	test  string
	scale string
	says  string
}

var catches = map[sabotage.Switch]catch{
	sabotage.NoSync:          {"TestLogSurvivesEveryCut", "2.5", "A1/A2"},
	sabotage.SyncBeforeWrite: {"TestLogSurvivesEveryCut", "2.5", "A1/A2"},
	sabotage.NoDirSync:       {"TestLogSurvivesEveryCut", "2.5", "A1/A2"},
	sabotage.KeepTail:        {"TestLogSurvivesEveryCut", "2.5", "A3/A6"},
	sabotage.IgnoreCRC:       {"TestLogSurvivesEveryCut", "2.5", "A1/A2"},
	sabotage.TrustProducers:  {"TestLogSurvivesEveryCut", "2.5", "C1"},
	sabotage.RetrySync:       {"TestLogSurvivesFailingOperations", "8", "A1/A2"},
	sabotage.Unmap:           {"TestReadersOfSegmentsThatAreTakenAway", "8", "B1"},
	sabotage.SwapNoSync:      {"TestLogSurvivesEveryCut", "2.5", "A1/A2"},
	sabotage.DirSyncFirst:    {"TestTraces", "1", "A10"},
	sabotage.AnyGeneration:   {"TestOldGenerationsAreRefused", "1", "E2"},
	sabotage.CommitAhead:     {"TestEngineSurvivesEveryCut", "5", "A1/A2"},
	sabotage.MarkerFirst:     {"TestTransactionsSurviveEveryCut", "2", "D"},
	sabotage.DecisionNoSync:  {"TestTransactionsSurviveEveryCut", "2", "D"},
	sabotage.AttemptLate:     {"TestQueueAsAModel", "5", "G4"},
	sabotage.AcceptAhead:     {"TestQueueAsAModel", "5", "G2"},
	sabotage.GCOpenJob:       {"TestGCSurvivesEveryCut", "1", "A15"},

	sabotage.VisibleBeforeSync: {"TestPowerCutTakesNoRecordThatWasRead", "1", "B5"},

	sabotage.JournalNoSync:     {"TestJournalSurvivesEveryCut", "4", anyImage},
	sabotage.JournalFreedEarly: {"TestJournalSurvivesEveryCut", "4", anyImage},
	sabotage.MetadataFirst:     {"TestJournalTakesRecordsWithTheirCommit", "5", anyImage},
	sabotage.ReplayAnyTopic:    {"TestJournalForgetsDeletedTopics", "10", "J4"},

	sabotage.JobLost:       {"TestJobsAsAModel", "3", anyImage},
	sabotage.JobEarly:      {"TestJobsAsAModel", "3", "G8"},
	sabotage.KeyOverLimit:  {"TestJobsAsAModel", "3", "G9"},
	sabotage.KeyOutOfOrder: {"TestJobsAsAModel", "3", "G9"},
	sabotage.IDForgotten:   {"TestJobsAsAModel", "3", "G10"},
	sabotage.CancelIgnored: {"TestJobsAsAModel", "3", "G11"},
	sabotage.TickTwice:     {"TestCronAsAModel", "1", "C5"},

	sabotage.VoucherLost:     {"TestWorkflowsAsAModel", "3", anyImage},
	sabotage.NoteNotSynced:   {"TestWorkflowsAsAModel", "3", "G15"},
	sabotage.SignalMissed:    {"TestWorkflowsAsAModel", "3", "G16"},
	sabotage.ChildUnreported: {"TestWorkflowsAsAModel", "3", "G16/G17"},
	sabotage.ReplaceDropped:  {"TestWorkflowsAsAModel", "3", "G18"},

	sabotage.FailureForgotten: {"TestProgramsAsAModel", "1", "branch"},
	sabotage.TicketUnchecked:  {"TestProgramsAsAModel", "1", "ticket"},
	sabotage.OldVersionWins:   {"TestProgramsAsAModel", "1", "succession"},
	sabotage.ChildStaysDead:   {"TestProgramsAsAModel", "1", "stuck"},

	sabotage.MailNotPassedOn:   {"TestProgramsAsAModel", "1", "mail"},
	sabotage.OrphanSpared:      {"TestProgramsAsAModel", "1", "tree"},
	sabotage.DeadUndoPassed:    {"TestProgramsAsAModel", "1", "undo"},
	sabotage.UndoNotHandedOver: {"TestProgramsAsAModel", "1", "undo"},
	sabotage.UndoOvertaken:     {"TestProgramsAsAModel", "1", "undo"},
	sabotage.SecretKept:        {"TestProgramsAsAModel", "1", "timeline"},
	sabotage.TokenReused:       {"TestProgramsAsAModel", "1", "token"},

	sabotage.WaitCutsSteps:      {"TestProgramsAsAModel", "1", "cut"},
	sabotage.CancelCutsStep:     {"TestProgramsAsAModel", "1", "cut"},
	sabotage.DisplacedNotUndone: {"TestProgramsAsAModel", "1", "balance"},
	sabotage.OrphanNotUndone:    {"TestProgramsAsAModel", "1", "balance"},
	sabotage.RoundDropsUndos:    {"TestProgramsAsAModel", "1", "timeline"},
	sabotage.RoundIsNewJob:      {"TestProgramsAsAModel", "0", "timeline"},

	sabotage.RemoteLateMetadata:   {"TestRemoteRestoresEveryIncrement", "1", "R1"},
	sabotage.RemoteAhead:          {"TestRemoteRestoresEveryIncrement", "1", "R1: the directory is behind"},
	sabotage.RemoteNoFence:        {"TestRemoteWriterCutOff", "1", "R5"},
	sabotage.RemoteVoidClaim:      {"TestRemoteSurvivesEveryPause", "6", "R2"},
	sabotage.RemoteCollectLive:    {"TestRemoteSurvivesEveryPause", "6", "R3"},
	sabotage.RemoteCollectClaims:  {"TestRemoteSurvivesEveryPause", "6", "R4"},
	sabotage.RemoteAckEarly:       {"TestRemoteSurvivesEveryPause", "6", "R5"},
	sabotage.RemoteOpenUnfinished: {"TestRemoteSurvivesEveryCut", "5", "R6"},

	sabotage.OutputOutsideTxn:   {"TestProcessorsAsAModel", "0", "serial"},
	sabotage.StaleCacheTrusted:  {"TestProcessorsAsAModel", "0", "state"},
	sabotage.ExpiryRereads:      {"TestProcessorsAsAModel", "0", "once"},
	sabotage.ScanMissesBatch:    {"TestProcessorsAsAModel", "0", "state"},
	sabotage.UpdateReturnsEarly: {"TestProcessorsAsAModel", "0", "stale"},
	sabotage.FailedCallKept:     {"TestProcessorsAsAModel", "0", "serial"},
	sabotage.FailureSetAside:    {"TestProcessorsAsAModel", "0", "dead"},
	sabotage.InputBlamed:        {"TestProcessorsAsAModel", "0", "dead"},
	sabotage.ClockNotHeld:       {"TestProcessorsAsAModel", "0", "early"},
	sabotage.LongerWindowFirst:  {"TestProcessorsAsAModel", "0", "order"},
	sabotage.LateNotCopied:      {"TestProcessorsAsAModel", "0", "late"},
	sabotage.LookupNotAwaited:   {"TestProcessorsAsAModel", "0", "lookup"},
	sabotage.OwnerNotFenced:     {"TestProcessorsAsAModel", "0", "run"},
	sabotage.TombstonesPileUp:   {"TestStateTopicStaysSmall", "0", "growth"},
	sabotage.EraseSparesWindows: {"TestProcessorsAsAModel", "0", "state"},

	sabotage.TimelessMovesClock: {"TestEventTimeAsAModel", "0", "late"},
	sabotage.TiesByTopic:        {"TestEventTimeAsAModel", "0", "results"},
	sabotage.NoTimestampCounts:  {"TestEventTimeAsAModel", "0", "results"},
	sabotage.ImportNotAwaited:   {"TestEventTimeAsAModel", "0", "late"},
	sabotage.MaxDelayIgnored:    {"TestEventTimeAsAModel", "0", "late"},
	sabotage.PassiveMovesClock:  {"TestEventTimeAsAModel", "0", "late"},
	sabotage.PassiveStaysOwner:  {"TestEventTimeAsAModel", "0", "stuck"},
	sabotage.LocalHoursInUTC:    {"TestEventTimeAsAModel", "0", "results"},
	sabotage.TimerGraceIgnored:  {"TestEventTimeAsAModel", "0", "results"},
	sabotage.DrainSkipsRollUps:  {"TestEventTimeAsAModel", "0", "results"},
}

// anyImage starts the message of any failure of a campaign. With concurrent callers, the first thing missed varies.
const anyImage = "history of"

// detectTimeout is the time limit for detecting a switch.
const detectTimeout = time.Minute

// Each sabotage switch is detected by its test within a minute, and the same tests pass with no switch on.
func TestSabotage(t *testing.T) {
	clean := map[string]bool{}
	for _, s := range sabotage.All {
		t.Run(string(s), func(t *testing.T) {
			c, ok := catches[s]
			if !ok {
				t.Fatal("no test is named for it")
			}
			args := detect(t, s, c)
			if key := fmt.Sprint(args); !clean[key] {
				clean[key] = true
				if out, err := rerun(t, "", args); err != nil {
					t.Fatalf("with nothing broken: %v\n%s", err, out)
				}
			}
		})
	}
}

// detectSeeds is how many seeds may be tried. A history with concurrent callers depends on their order, so one run may
// miss the fault, or meet another of its consequences first.
const detectSeeds = 32

// detect runs the test with a switch on until it fails as it should, and returns the arguments of that run.
func detect(t *testing.T, s sabotage.Switch, c catch) (args []string) {
	begin := time.Now()
	for seed := 1; ; seed++ {
		args = []string{"-test.run", "^" + c.test + "$", "-seed", fmt.Sprint(seed), "-scale", c.scale, "-txnshare", "0.1"}
		out, err := rerun(t, string(s), args)
		if _, hasFailed := errors.AsType[*exec.ExitError](err); hasFailed && strings.Contains(out, ": "+c.says) {
			t.Logf("noticed after %v: %s", time.Since(begin).Round(10*time.Millisecond), line(out, c.says))
			return args
		}
		if seed == detectSeeds {
			t.Fatalf("not noticed with %d seeds; the last run: %v\n%s", seed, err, out)
		}
	}
}

// rerun runs this binary with a switch on.
func rerun(t *testing.T, s string, args []string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), detectTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = append(os.Environ(), sabotage.Variable+"="+s)
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	return string(out), err
}

// line returns the line of out that contains text.
func line(out, text string) string {
	for l := range strings.Lines(out) {
		if strings.Contains(l, ": "+text) {
			return strings.TrimSpace(l)
		}
	}
	return ""
}
