package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// postToLedger runs the manual's ledger in ./data and ./cache, adds a posting for ann, and describes her account.
func postToLedger(t *testing.T, name string, cents int64) (statement string) {
	type account struct{ Version, Balance int64 }
	type posting struct{ Cents int64 }
	accounts, postings := state.Table[account]{Name: "accounts"}, state.Table[posting]{Name: "postings"}

	e := kit.Must(stream.Open("data", nil))(t)
	defer e.Close()
	p := kit.Must(state.New(e, state.Config{Name: name, Dir: "cache", Logger: slog.New(slog.DiscardHandler)}))(t)
	defer streamtest.Go(t, p.Run)()
	kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
		a, _ := accounts.Get(tx, "ann")
		a = account{a.Version + 1, a.Balance + cents}
		accounts.Put(tx, "ann", a)
		postings.Put(tx, state.Key("ann", state.Number(a.Version)), posting{cents})
		statement = fmt.Sprint(a.Balance, " after")
		for _, posted := range postings.Scan(tx, state.Under("ann")) {
			statement += fmt.Sprint(" ", posted.Cents)
		}
		return nil
	}))
	return statement
}

var shellBlock = regexp.MustCompile("(?s)```sh\n(.*?)```")

// A shell runs the commands of each section of the guide to repairs as they are written, and the ledger then has the right account.
func TestRepairGuide(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the guide's commands are for sh")
	}
	type outcome struct{ processor, statement string }
	unchanged := outcome{"ledger", "701 after 700 1"}
	const afterDeletion = "After damage or a deletion"
	wanted := map[string]outcome{
		"Correct values":               {"ledger", "1201 after 700 1"},
		"Rename it, or drop a table":   {"books", "701 after 1"},
		"Start from a database's rows": {"bank", "501 after 1"},
		afterDeletion:                  unchanged,
	}
	self := kit.Must(os.Executable())(t)
	for section := range strings.SplitSeq(string(kit.Must(os.ReadFile("../../docs/guides/repair.md"))(t)), "\n## ") {
		heading, _, _ := strings.Cut(section, "\n")
		script := ""
		for _, block := range shellBlock.FindAllStringSubmatch(section, -1) {
			script += block[1]
		}
		if script == "" {
			continue
		}
		if heading == afterDeletion {
			script = "runnel topics delete ./data _runnel_state.ledger\n" + script
		}
		want := cmp.Or(wanted[heading], unchanged)
		delete(wanted, heading)
		t.Run(heading, func(t *testing.T) {
			t.Chdir(t.TempDir())
			postToLedger(t, "ledger", 700)
			shell := exec.CommandContext(t.Context(), "sh", "-ec", `runnel() { "$SELF" "$@"; }; `+script)
			shell.Env = append(os.Environ(), asCommandVariable+"=1", "SELF="+self)
			if output, err := shell.CombinedOutput(); err != nil {
				t.Fatalf("%v:\n%s", err, output)
			}
			kit.Eq(t, "statement", postToLedger(t, want.processor, 1), want.statement)
		})
	}
	kit.Eq(t, "sections that the guide lacks", wanted, map[string]outcome{})
}
