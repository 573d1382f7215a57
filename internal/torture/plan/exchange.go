package plan

import "slices"

// Exchange is the step at a dependency, as package proxy defines it. Its series has the name of that dependency, and its level is the
// number of exchanges on all connections since the service has got its first input.
const Exchange Step = "Exchange"

// These are the kinds of faults at an Exchange, and only there. streamtest.Fault explains them.
const (
	CutRequest Kind = "cut-request"
	CutAnswer  Kind = "cut-answer"
	Hold       Kind = "hold"
	Outage     Kind = "outage"
)

var exchangeKinds = []Kind{CutRequest, CutAnswer, Hold, Outage}

// IsAtDependency reports whether the fault comes at an Exchange.
func (f Fault) IsAtDependency() bool { return f.Step == Exchange }

// neighbourDistance is about the number of exchanges that a pool needs to open one more connection.
const neighbourDistance = 2

// Replays returns the faults that repeat f. The number of an exchange varies with pools and pings, so its neighbours follow it.
func (f Fault) Replays() []Fault {
	faults := []Fault{f}
	if !f.IsAtDependency() {
		return faults
	}
	for distance := int64(1); distance <= neighbourDistance; distance++ {
		faults = append(faults, Fault{f.Kind, f.Series, f.Mark - distance}, Fault{f.Kind, f.Series, f.Mark + distance})
	}
	return slices.DeleteFunc(faults, func(f Fault) bool { return f.Mark < 1 })
}

// AddExchanges adds the first n exchanges with a dependency to the steps of a run.
func (s Steps) AddExchanges(dependency string, n int) {
	series := Series{Exchange, dependency}
	for range n {
		s.Levels[series]++
		s.Marks[series] = append(s.Marks[series], s.Levels[series])
	}
}
