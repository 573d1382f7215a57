package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const canBeRestored = "a cache from before the loss can still restore it"

// bank is a closed directory with the processor "ledger", whose cache is in $TMP/cache. Account number i has the balance i.
type bank struct {
	*fixture
	balances state.Table[int]
	tp       stream.TopicPartition
	accounts int
	log      kit.Log // of the ledger
}

func newBank(t *testing.T) *bank {
	b := &bank{
		fixture: newFixture(t, closed, nil), balances: state.Table[int]{Name: "balances"},
		tp: stream.TopicPartition{Topic: "_runnel_state.ledger"}, accounts: kit.Size(200, 10_000),
	}
	b.runLedger("cache", b.writeAccounts)
	return b
}

func (b *bank) withEngine(fn func(e *stream.Engine)) {
	e := kit.Must(stream.Open(b.dir, nil))(b.t)
	defer func() { kit.Check(b.t, e.Close()) }()
	fn(e)
}

func (b *bank) runLedger(cache string, fn func(p *state.Processor)) {
	b.withEngine(func(e *stream.Engine) {
		config := state.Config{Name: "ledger", Dir: filepath.Join(b.tmp, cache), Logger: b.log.Logger()}
		config.Producer.Linger = 10 * time.Second // so that each commit is one batch, however the goroutines run
		p := kit.Must(state.New(e, config))(b.t)
		stop := streamtest.Go(b.t, p.Run)
		defer stop()
		fn(p)
	})
}

func (b *bank) writeAccounts(p *state.Processor) {
	const perCommit = 20
	for first := 0; first < b.accounts; first += perCommit {
		kit.Check(b.t, p.Update(b.t.Context(), func(_ context.Context, tx *state.Tx) error {
			for i := first; i < first+perCommit; i++ {
				b.balances.Put(tx, fmt.Sprint("account", i), i)
			}
			return nil
		}))
	}
}

// countAccounts starts the ledger, and returns how many accounts have their balances.
func (b *bank) countAccounts(cache string) (count int) {
	b.runLedger(cache, func(p *state.Processor) {
		kit.Check(b.t, p.View(b.t.Context(), func(v *state.View) error {
			for key, balance := range b.balances.Scan(v, state.Range{}) {
				kit.Eq(b.t, "the account of a balance", key, fmt.Sprint("account", balance))
				count++
			}
			return nil
		}))
	})
	return count
}

// flip flips a bit in one of the first segment's batches that contain a text, or in one of its markers if the text is "". share
// chooses among them, from 0 for the first to 1 for the last.
func (b *bank) flip(text string, share float64) { b.flipIn(1, text, share) }

// flipIn flips a bit in each of so many bytes, backwards from that of flip.
func (b *bank) flipIn(bytes int, text string, share float64) {
	name := filepath.Join(b.dir, "topics", b.tp.String(), "00000000000000000000.log")
	data := kit.Must(os.ReadFile(name))(b.t)
	var places []int
	for at := 0; at < len(data); {
		size := kit.Must(batch.Peek(data[at:]))(b.t)
		found := strings.Index(string(data[at+batch.HeaderSize:at+size]), text)
		if found >= 0 && batch.Batch(data[at:]).Control() == (text == "") {
			places = append(places, at+batch.HeaderSize+found)
		}
		at += size
	}
	place := places[int(share*float64(len(places)-1))]
	for i := range bytes {
		data[place-i] ^= 4
	}
	kit.Check(b.t, os.WriteFile(name, data, 0o600))
}

// want runs a command, checks its status and whether it says how to mend the state, and returns its output.
func (b *bank) want(line string, status int, isLost bool) string {
	b.t.Helper()
	stdout, stderr, got := b.run(line, "")
	b.t.Logf("runnel %s\n%s%s", line, stdout, stderr)
	kit.Eq(b.t, "exit status", got, status)
	kit.Eq(b.t, "the advice to mend", strings.Contains(stdout, canBeRestored), isLost)
	return stdout
}

// verifyEverywhere verifies the closed directory, and then beside an engine and through its socket. It returns the first output.
func (b *bank) verifyEverywhere(isLost bool) string {
	b.t.Helper()
	status, statusBeside := 0, exitError
	if isLost {
		status, statusBeside = exitDamage, exitDamage
	}
	output := b.want("verify $DIR", status, isLost)
	b.withEngine(func(e *stream.Engine) {
		b.want("verify $DIR", statusBeside, isLost)
		if runtime.GOOS != "windows" {
			kit.Check(b.t, inspect.Serve(e))
			b.want("verify $DIR", status, isLost)
		}
	})
	return output
}

// mend runs the commands of runnel state that an output names. Then all accounts must be there without a cache.
func (b *bank) mend(output string) {
	b.t.Helper()
	b.t.Chdir(b.tmp)
	commands := regexp.MustCompile(`'runnel (state [^']*)'`).FindAllStringSubmatch(output, -1)
	kit.Eq(b.t, "commands", len(commands), 2)
	for _, command := range commands {
		b.want(strings.NewReplacer("DIR", "$DIR", "CACHE", "$TMP/cache").Replace(command[1]), 0, false)
	}
	b.wantWhole()
}

func (b *bank) wantWhole() {
	b.t.Helper()
	b.verifyEverywhere(false)
	kit.Eq(b.t, "accounts without a cache", b.countAccounts("empty"), b.accounts)
}

// Verify and repair report the loss from a flipped bit until their advice has been followed.
func TestLostStateIsReportedUntilMended(t *testing.T) {
	kit.Slow(t)
	for _, c := range []struct {
		name, text string
		share      float64
		restarts   bool
	}{
		{"first batch", "account", 0, false},
		{"middle batch", "account", 0.5, false},
		{"middle batch and a restart", "account", 0.5, true},
		{"last batch", "account", 1, false},
		{"last checkpoint", "digest", 1, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newBank(t)
			b.flip(c.text, c.share)
			b.verifyEverywhere(true)
			b.want("repair $DIR", exitDamage, true)
			b.want("repair $DIR --apply", 0, true)
			if c.restarts {
				kit.Eq(t, "accounts in the cache", b.countAccounts("cache"), b.accounts)
			}
			output := b.verifyEverywhere(true)
			kit.Check(t, os.RemoveAll(filepath.Join(b.dir, "repair")))
			b.want("repair $DIR", exitDamage, true)
			b.mend(output)
		})
	}
}

// A ledger that starts after its last commit was lost sets its cache aside, and logs the commands that mend it.
func TestLostLastCommitIsMendedAfterARestart(t *testing.T) {
	kit.Slow(t)
	b := newBank(t)
	b.flip("account", 1)
	b.want("repair $DIR --apply", 0, true)
	b.countAccounts("cache")
	b.mend(strings.ReplaceAll(b.log.String(), "CACHE", "CACHE/ledger.kept")) // only an unusual path has that placeholder
}

// A marker that the repair writes again, and a value that was overwritten, are no loss.
func TestHarmlessDamageOfAStateTopic(t *testing.T) {
	kit.Slow(t)
	for name, damage := range map[string]func(b *bank){
		"middle marker":        func(b *bank) { b.flip("", 0.5) },
		"last marker":          func(b *bank) { b.flip("", 1) },
		"ruined middle marker": func(b *bank) { b.flipIn(batch.HeaderSize, "", 0.5) },
		"ruined last marker":   func(b *bank) { b.flipIn(batch.HeaderSize, "", 1) },
		"overwritten values": func(b *bank) {
			b.runLedger("cache", func(p *state.Processor) {
				kit.Check(b.t, p.Update(b.t.Context(), func(_ context.Context, tx *state.Tx) error {
					b.balances.Put(tx, "account0", 987654321)
					return nil
				}))
				b.writeAccounts(p)
			})
			b.flip("987654321", 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBank(t)
			damage(b)
			b.want("verify $DIR", exitDamage, true)
			b.want("repair $DIR --apply", 0, false)
			b.wantWhole()
		})
	}
}

// A repair that gives up nothing does not forget the loss of an earlier one.
func TestLostStateOutlastsAnotherRepair(t *testing.T) {
	kit.Slow(t)
	b := newBank(t)
	b.flip("account", 1)
	b.want("repair $DIR --apply", 0, true)
	kit.Check(t, os.Remove(filepath.Join(b.dir, "topics", b.tp.String(), "partition.metadata")))
	b.want("repair $DIR --apply", 0, true)
	kit.Check(t, os.RemoveAll(filepath.Join(b.dir, "repair")))
	b.want("verify $DIR", exitDamage, true)
}

// Records that were deleted from a state topic are a loss too.
func TestDeletedStateRecordsAreReported(t *testing.T) {
	kit.Slow(t)
	for name, offset := range map[string]int64{"some": 30, "all": -1} {
		t.Run(name, func(t *testing.T) {
			b := newBank(t)
			b.withEngine(func(e *stream.Engine) {
				kit.Check(t, e.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{b.tp: offset}))
			})
			b.mend(b.verifyEverywhere(true))
		})
	}
}
