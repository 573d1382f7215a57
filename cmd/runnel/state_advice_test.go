package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// deployment is a program with a processor, and its directories ./data and ./cache. The engine is open only while something uses it.
//
// The processor adds a price for each event to a total and to a window. Only Update writes its balance.
type deployment struct {
	*fixture
	isRemote bool // the program is a client of a server

	name, cache string
	price       int
	window      time.Duration
	clockError  time.Duration
}

var (
	meterTotals   = state.Table[int]{Name: "totals"}
	meterBalances = state.Table[int]{Name: "balances"}
)

// newDeployment has handled two events at a price of 1, and has a balance of 700. From then on the price is 10.
func newDeployment(t *testing.T, isRemote bool) *deployment {
	d := &deployment{
		fixture: &fixture{t: t, dir: "data", broker: "127.0.0.1:9001"}, isRemote: isRemote,
		name: "meter", cache: "cache", price: 1, window: time.Hour,
	}
	d.withEngine(func() { streamtest.CreateTopic(t, d.engine, "events", 1) })
	d.start(d.sendEvent, d.sendEvent, setBalance(700))
	d.price = 10
	return d
}

func (d *deployment) withEngine(fn func()) {
	d.engine = kit.Must(stream.Open(d.dir, &stream.Options{WallClock: d.wallClock}))(d.t)
	defer func() { kit.Check(d.t, d.engine.Close()) }()
	d.servers.Dial = wire.Dialer(d.engine)
	fn()
}

func (d *deployment) wallClock() time.Time { return time.Now().Add(d.clockError) }

// processorStep is something that a program does with its running processor.
type processorStep func(context.Context, *state.Processor) error

// start runs the program until it has taken the steps, or one has failed. It returns its errors and what it has logged.
func (d *deployment) start(steps ...processorStep) (said string) {
	d.withEngine(func() {
		var c stream.Client = d.engine
		if d.isRemote {
			c = d.connect("program", false)
			defer c.Close()
		}
		var log kit.Log
		p := kit.Must(state.New(c, state.Config{Name: d.name, Dir: d.cache, Logger: log.Logger()}))(d.t)
		d.addHandlers(p)
		ctx, stop := context.WithTimeout(d.t.Context(), 20*time.Second)
		ended := make(chan error)
		go func() { ended <- p.Run(ctx) }()
		time.Sleep(5 * time.Second) // CatchUp can return before the instance is the owner, which alone checks the positions
		err := p.CatchUp(ctx)
		for _, step := range steps {
			if err == nil {
				err = step(ctx, p)
			}
		}
		stop()
		said = fmt.Sprintln(errors.Join(<-ended, err)) + log.String()
	})
	return said
}

func (d *deployment) addHandlers(p *state.Processor) {
	sums := state.Window[int]{Name: "sums", Size: d.window}
	sums.Handle(p, func(context.Context, *state.Tx, state.Windowed[int]) error { return nil })
	state.Input[int]{Topic: "events"}.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
		if _, isLate := sums.Add(tx, "ann", r.Time, func(sum *int) { *sum += d.price }); !isLate {
			total, _ := meterTotals.Get(tx, "ann")
			meterTotals.Put(tx, "ann", total+d.price)
		}
		return nil
	})
}

func (d *deployment) sendEvent(ctx context.Context, p *state.Processor) error {
	streamtest.ProduceRecords(d.t, d.engine, "events", stream.Record{Value: []byte("1"), Timestamp: d.wallClock()})
	return p.CatchUp(ctx)
}

func setBalance[V any](balance V) processorStep {
	return func(ctx context.Context, p *state.Processor) error {
		return p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			state.Table[V]{Name: meterBalances.Name}.Put(tx, "ann", balance)
			return nil
		})
	}
}

// figures are the total and the balance.
type figures [2]int

func (f *figures) read(ctx context.Context, p *state.Processor) error {
	return p.View(ctx, func(v *state.View) error {
		f[0], _ = meterTotals.Get(v, "ann")
		f[1], _ = meterBalances.Get(v, "ann")
		return nil
	})
}

// command runs a command line with the placeholders of advice, and returns its output.
func (d *deployment) command(line string, status int) (output string) {
	d.t.Helper()
	line = strings.NewReplacer("DIR", d.dir, "BROKER", d.broker, "CACHE", "cache", "FILE", "old.jsonl",
		"TABLES", "balances", "OTHERS", "totals,sums").Replace(line)
	if strings.Contains(line, "--servers") {
		d.withEngine(func() { output = d.expect(line, status) })
		return output
	}
	return d.expect(line, status)
}

var quotedCommand = regexp.MustCompile(`'runnel (state [^']*)'`)

// commandsAfter returns the commands between some words of a message and the end of that clause.
func (d *deployment) commandsAfter(message, words string) (lines []string) {
	d.t.Helper()
	_, rest, _ := strings.Cut(message, words)
	clause := rest[:strings.IndexAny(rest+"\n", ";\n")]
	for _, found := range quotedCommand.FindAllStringSubmatch(clause, -1) {
		lines = append(lines, found[1])
	}
	if len(lines) == 0 {
		d.t.Fatalf("no command follows %q in:\n%s", words, message)
	}
	return lines
}

const (
	deleteStateTopic = "topics delete DIR _runnel_state.meter"
	splitStateTopic  = "topics alter DIR _runnel_state.meter --partitions 2"
	moveOffsetsBack  = "groups reset DIR meter --all-topics --to-earliest --execute"
	exportOld        = "state export DIR meter --file FILE"
)

// outputOf returns a mishap that consists of commands, and whose message is the output of the last.
func outputOf(lines ...string) func(*deployment) string {
	return func(d *deployment) (output string) {
		for _, line := range lines {
			output = d.command(line, 0)
		}
		return output
	}
}

// startAfter is like outputOf, but the message is what the program says next.
func startAfter(lines ...string) func(*deployment) string {
	return func(d *deployment) string {
		outputOf(lines...)(d)
		return d.start()
	}
}

// startAfterLoss removes the balance from the state topic, and starts an instance without a cache.
func startAfterLoss(d *deployment) string {
	d.withEngine(func() { loseKey(d.t, d.engine, "balances", "ann") })
	d.cache = ""
	return d.start()
}

func (d *deployment) writeCheckpoint(value []byte) {
	d.withEngine(func() {
		streamtest.ProduceRecords(d.t, d.engine, "_runnel_state.meter", stream.Record{Key: []byte(form.CheckpointKey), Value: value})
	})
}

// importOutdated returns the refusal of an export that is older than a balance of 800.
func importOutdated(name string) func(*deployment) string {
	return func(d *deployment) string {
		d.command(exportOld, 0)
		d.start(setBalance(800))
		d.name = name
		return d.command("state import DIR --file FILE --replace "+name, exitError)
	}
}

// adviceCase is a message that names a way out.
type adviceCase struct {
	name   string
	mishap func(*deployment) (message string)
	words  string // of the message, before the commands
	// byHand does what the message says without a command, after its first one.
	byHand func(*deployment)
	// instead has a text of the commands and its replacement, where the message offers that.
	instead []string
	want    figures // after one more event
	isLocal bool    // it is not tried with a server
}

var (
	asBefore   = figures{12, 700}
	recomputed = figures{30, 700}
	fromEmpty  = figures{30, 0}
)

var adviceCases = []adviceCase{
	{name: "offsets moved back", mishap: startAfter(moveOffsetsBack), words: "where the state is", want: asBefore},
	{name: "offsets moved back to recompute", mishap: startAfter(moveOffsetsBack), words: "everything again", want: recomputed},
	{name: "no state", mishap: startAfter(deleteStateTopic), words: "back from a cache", want: asBefore},
	{name: "no state is wanted", mishap: startAfter(deleteStateTopic), words: "to start without it", want: fromEmpty},
	{name: "cache set aside", mishap: startAfter(deleteStateTopic), words: "to get it back", want: asBefore},
	{name: "two partitions", mishap: startAfter(splitStateTopic), words: "must have one;", want: asBefore},
	{name: "lost key", mishap: startAfterLoss, words: "delete none", want: asBefore},
	{
		name: "lost key and no cache", mishap: startAfterLoss, words: "delete none", want: figures{12, 0},
		instead: []string{"--cache CACHE", "--accept-loss"},
	},
	{
		name: "reminder of a cache", words: "of an earlier state kept aside", want: asBefore,
		mishap: func(d *deployment) string {
			startAfter("state delete DIR meter --execute")(d)
			return d.start()
		},
	},
	{
		name: "cache beside another state", words: "in place of the present state", want: asBefore,
		mishap: func(d *deployment) string {
			d.cache = "other"
			startAfter("state delete DIR meter --execute")(d)
			d.cache = "cache"
			return d.start()
		},
	},
	{
		name: "input after a drain", words: "can then open again", want: figures{22, 700},
		mishap: func(d *deployment) string {
			return d.start(func(ctx context.Context, p *state.Processor) error { return p.Drain(ctx) }, d.sendEvent)
		},
	},
	{
		name: "clock in the future", words: "if it is right now", want: figures{22, 700}, isLocal: true,
		mishap: func(d *deployment) string {
			d.clockError = 1000 * time.Hour
			d.start(d.sendEvent)
			d.clockError = 0
			return d.start(setBalance(700))
		},
	},
	{
		name: "another size of windows", words: "to delete them instead", want: asBefore,
		mishap: func(d *deployment) string {
			d.window = 2 * time.Hour
			return d.start()
		},
	},
	{
		name: "undecodable value", words: "by hand", want: figures{12, 7},
		mishap: func(d *deployment) string { return d.start(setBalance("seven"), new(figures).read) },
		byHand: func(d *deployment) {
			edited := bytes.ReplaceAll(kit.Must(os.ReadFile("meter.jsonl"))(d.t), []byte(`"seven"`), []byte("7"))
			kit.Check(d.t, os.WriteFile("meter.jsonl", edited, 0o600))
		},
	},
	{
		name: "unfinished import", words: "unless it is still running", want: asBefore,
		mishap: func(d *deployment) string {
			d.command(exportOld, 0)
			d.writeCheckpoint(form.Checkpoint{Format: form.FirstFormat, Number: 100, ID: 1, Clock: form.Empty().Clock, IsImporting: true}.Encode())
			return d.start()
		},
	},
	{
		name: "unfinished import in verify", words: "unless it is still running", want: asBefore, isLocal: true,
		mishap: func(d *deployment) string {
			d.command(exportOld, 0)
			d.writeCheckpoint(form.Checkpoint{Format: form.FirstFormat, Number: 100, ID: 1, IsImporting: true}.Encode())
			d.command("verify DIR", exitDamage)
			return d.start()
		},
	},
	{
		name: "unreadable target", words: "; run", want: asBefore, isLocal: true,
		mishap: func(d *deployment) string {
			d.command(exportOld, 0)
			d.writeCheckpoint([]byte("{"))
			return d.command("state import DIR meter --file FILE --replace", exitDamage)
		},
		byHand: func(d *deployment) { d.command("state import DIR meter --file FILE --replace", 0) },
	},
	{
		name: "outdated export", mishap: importOutdated("meter"), words: "would be lost;", want: figures{12, 800}, isLocal: true,
		byHand: func(d *deployment) { d.command("state import DIR meter --file meter-present.jsonl --replace", 0) },
	},
	{
		name: "outdated source", mishap: importOutdated("gauge"), words: "since this export;", want: figures{12, 800}, isLocal: true,
		byHand: func(d *deployment) { d.command("state import DIR gauge --file meter-present.jsonl", 0) },
	},
	{
		name: "renamed", mishap: outputOf(exportOld, "state import DIR gauge --file FILE"), words: "once gauge works", want: asBefore,
		byHand: func(d *deployment) { d.name = "gauge" }, isLocal: true,
	},
	{name: "groups reset", mishap: outputOf(moveOffsetsBack), words: "everything again", want: recomputed, isLocal: true},
	{name: "groups delete", mishap: outputOf("groups delete DIR meter"), words: "the state too", want: fromEmpty, isLocal: true},
	{name: "topics alter", mishap: outputOf(splitStateTopic), words: "to undo this", want: asBefore, isLocal: true},
	{name: "topics delete", mishap: outputOf(deleteStateTopic), words: "its group too", want: fromEmpty, isLocal: true},
	{name: "topics delete by mistake", mishap: outputOf(deleteStateTopic), words: "the state back", want: asBefore, isLocal: true},
	{
		name: "state delete", mishap: outputOf("state delete DIR meter"), words: "to keep a copy", want: asBefore, isLocal: true,
		byHand: func(d *deployment) {
			outputOf("state delete DIR meter --execute", "state import DIR meter --file meter.jsonl")(d)
		},
	},
}

// The commands that a message names work word for word, and the processor then runs with the right state.
func TestAdviceWorksAsWritten(t *testing.T) {
	kit.Slow(t)
	for i, c := range adviceCases {
		t.Run(c.name, func(t *testing.T) { c.follow(t, false) })
		if !c.isLocal && i < kit.Rounds(3, len(adviceCases)) {
			t.Run(c.name+" on a server", func(t *testing.T) { c.follow(t, true) })
		}
	}
}

func (c adviceCase) follow(t *testing.T, isRemote bool) {
	ownTemporaryDirectory(t)
	t.Chdir(t.TempDir())
	atTestTime(t, func(t *testing.T) {
		d := newDeployment(t, isRemote)
		for i, line := range d.commandsAfter(c.mishap(d), c.words) {
			kit.Eq(t, line+" names servers", strings.Contains(line, "--servers"), isRemote)
			d.command(strings.NewReplacer(c.instead...).Replace(line), 0)
			if i == 0 && c.byHand != nil {
				c.byHand(d)
			}
		}
		var got, withoutCache figures
		said := d.start(d.sendEvent, got.read)
		d.cache = ""
		said += d.start(withoutCache.read)
		if got != c.want || withoutCache != c.want {
			t.Errorf("got %v, and %v without a cache; want %v\n%s", got, withoutCache, c.want, said)
		}
	})
}
