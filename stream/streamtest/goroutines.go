package streamtest

import (
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

// This file finds out from their stacks what the other goroutines of a test are doing.

// These limits are in real time.
const (
	// maxBlockedWait bounds awaitBlocked, for goroutines that never block.
	maxBlockedWait = time.Second
	// longSystemCall is the time after which a goroutine in one system call counts as blocked, such as one that waits for a process.
	longSystemCall = 50 * time.Millisecond
)

// Outside of a bubble, awaitBlocked needs this many samples in a row, a millisecond apart, without a busy goroutine. It needs more if a
// goroutine waits for a socket, since a loaded machine may be late to deliver what has been sent.
const (
	realTimeRestSamples = 3
	socketRestSamples   = 30
)

// engineFunction matches the beginning of the name of a function in the engine.
const engineFunction = `github\.com/(cockroachdb/|runnelmq/runnel/(internal/(base|broker|queue|storage)|(group|log|stream|txn)\.))`

var (
	// realTicks has real time even for a goroutine in a bubble, since it is made outside. It costs nothing while no goroutine waits.
	realTicks = time.NewTicker(time.Millisecond)

	stateBlocked = regexp.MustCompile(`^goroutine \d+ [^\[]*\[(chan |select|sleep|sync\.|synctest\.|IO wait|coroutine)`)
	stateSocket  = regexp.MustCompile(`^goroutine \d+ [^\[]*\[IO wait`)
	// notOfProgram matches the stack of a goroutine that the program under test has not started.
	notOfProgram = regexp.MustCompile(strings.Join([]string{
		`created by (testing|\S+/streamtest\.inBubble)`,      // it belongs to the bubble itself
		`created by ` + engineFunction,                       // the engine has started it
		engineFunction + `.*\n.*\nsync\.\(\*WaitGroup\)\.Go`, // the same, through a WaitGroup
	}, "|"))
)

// awaitBlocked returns when the other goroutines of the caller's test are blocked, or after maxBlockedWait. No virtual time passes. Unlike
// synctest.Wait, it works in real time, also counts a goroutine that waits for a mutex as blocked, and may have several callers at once.
func awaitBlocked() {
	needed := realTimeRestSamples
	if inVirtualTime() {
		needed = 1
	}
	runtime.Gosched()
	var clock realClock
	callsBegan := map[string]time.Duration{} // of the goroutines in a system call, by their stacks
	isBusy := func(g goroutine) bool {
		if !g.isBusy() || !stateIO.MatchString(g.stack) {
			return g.isBusy()
		}
		if _, isKnown := callsBegan[g.stack]; !isKnown {
			callsBegan[g.stack] = clock.elapsed
		}
		return clock.elapsed-callsBegan[g.stack] < longSystemCall
	}
	for atRest := 0; clock.elapsed < maxBlockedWait; clock.tick() {
		atRest++
		for _, g := range othersOfTest() {
			if isBusy(g) {
				atRest = 0
			}
			if g.bubble == "" && stateSocket.MatchString(g.stack) {
				needed = socketRestSamples
			}
		}
		if atRest == needed {
			return
		}
	}
}

// realClock measures real time, also in a bubble.
type realClock struct {
	ticks   int
	began   time.Time
	elapsed time.Duration
}

// tick waits for about a millisecond. The time counts from the second tick, since the first may have been due long ago.
func (c *realClock) tick() {
	now := <-realTicks.C
	c.ticks++
	if c.ticks <= 2 {
		c.began = now
	}
	c.elapsed = now.Sub(c.began)
}

// isOnlyGoroutine reports whether the program in the caller's bubble has no other goroutine. A goroutine of the engine that waits for a
// mutex counts, since it may be in a callback of the program.
func isOnlyGoroutine() bool {
	awaitBlocked() // the stack of a goroutine that has not started does not tell whose it is
	return !slices.ContainsFunc(othersOfTest(), func(g goroutine) bool {
		return !notOfProgram.MatchString(g.stack) || stateMutex.MatchString(g.stack)
	})
}

// goroutine is what a stack tells about its goroutine.
type goroutine struct {
	stack      string
	id, parent string // the parent has started it, and is "" if the stack does not name one
	creator    string // the function that has started it
	bubble     string
}

func parseGoroutine(stack string) goroutine {
	head, _, _ := strings.Cut(stack, "\n")
	g := goroutine{stack: stack, bubble: bubbleName.FindString(head)}
	g.id, _, _ = strings.Cut(strings.TrimPrefix(head, "goroutine "), " ")
	_, origin, _ := strings.Cut(stack, "\ncreated by ")
	origin, _, _ = strings.Cut(origin, "\n")
	g.creator, g.parent, _ = strings.Cut(origin, " in goroutine ")
	return g
}

// isBusy reports whether the goroutine will continue by itself. The goroutine of os/signal does not count, since it stays in a system
// call for ever.
func (g goroutine) isBusy() bool {
	return !stateBlocked.MatchString(g.stack) && !strings.HasPrefix(g.creator, "os/signal.")
}

// othersOfTest returns the other goroutines of the caller's bubble. In real time it returns all goroutines that are in no bubble, except
// those that descend from a test other than the caller's test and its parents.
func othersOfTest() (others []goroutine) {
	stacks := allStacks()
	caller := parseGoroutine(stacks[0])
	all := goroutines{}
	for _, stack := range stacks {
		g := parseGoroutine(stack)
		all[g.id] = g
	}
	for _, g := range all {
		if g.id != caller.id && all.shareTest(caller, g) {
			others = append(others, g)
		}
	}
	return others
}

// goroutines are all that are alive, by id.
type goroutines map[string]goroutine

// shareTest reports whether g may work for the test of caller.
func (all goroutines) shareTest(caller, g goroutine) bool {
	switch {
	case g.bubble != "":
		return g.bubble == caller.bubble
	case caller.bubble != "":
		// A goroutine leaves its bubble while it helps the garbage collector.
		parent, isAlive := all[g.parent]
		return g.isBusy() && (!isAlive || parent.bubble == caller.bubble)
	}
	own := all.testsAbove(caller)
	return !slices.ContainsFunc(all.testsAbove(g), func(id string) bool { return !slices.Contains(own, id) })
}

// testsAbove returns the goroutines of the tests from which g descends, as far as its ancestors are alive.
func (all goroutines) testsAbove(g goroutine) (ids []string) {
	for isAlive := true; isAlive; g, isAlive = all[g.parent] {
		if g.creator == "testing.(*T).Run" {
			ids = append(ids, g.id)
		}
	}
	return ids
}

// allStacks returns the stack of each goroutine. The first is the caller's.
func allStacks() []string {
	buf := make([]byte, 1<<18)
	n := runtime.Stack(buf, true)
	for n == len(buf) {
		buf = make([]byte, 4*len(buf))
		n = runtime.Stack(buf, true)
	}
	return strings.Split(string(buf[:n]), "\n\n")
}
