package producer_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// An answer is the result that a callback got, and its time.
type answer struct {
	n   int // of the record
	rec stream.Receipt
	err error
	at  time.Duration // since the test began
}

// answers records callback results in order. Callbacks and the test call its methods in turn: nothing runs in a bubble
// that is blocked.
type answers struct {
	t     *testing.T
	begin time.Time
	list  chan answer
}

func newAnswers(t *testing.T) *answers {
	return &answers{t: t, begin: time.Now(), list: make(chan answer, 10000)}
}

// promise returns the callback for record n.
func (a *answers) promise(n int) func(stream.Receipt, error) {
	return func(rec stream.Receipt, err error) { a.list <- answer{n, rec, err, time.Since(a.begin)} }
}

// next waits for the next answer.
func (a *answers) next() answer { return <-a.list }

// some returns n answers.
func (a *answers) some(n int) (got []answer) {
	for range n {
		got = append(got, <-a.list)
	}
	return got
}

// none fails the test if there is an answer.
func (a *answers) none(when string) {
	a.t.Helper()
	select {
	case got := <-a.list:
		a.t.Fatalf("%s: record %d is answered after %v: %v, %v", when, got.n, got.at, got.rec, got.err)
	default:
	}
}
