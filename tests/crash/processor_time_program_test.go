package crash

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
)

// This file is the user's program for a timePlan. Each call touches only the state of its own key, and each result is a line of text.

const timeSecondStage = "second"

var (
	timeResults = state.Output[string]{Topic: "results"}
	timeLink    = state.Output[timeIDs]{Topic: "link"} // from the first stage of a chain to the second
	timePaidAt  = state.Table[time.Time]{Name: "paid"}
	timeOrdered = state.Table[bool]{Name: "ordered"}
)

// timeIDs is the value of a window: the IDs of its events.
type timeIDs []int

func (ids timeIDs) String() string { return fmt.Sprint(slices.Sorted(slices.Values(ids))) }

func (ids timeIDs) addTo(value *timeIDs) { *value = append(*value, ids...) }

type timeProgram struct {
	*timePlan
	failed sync.Map // the results whose calls have failed once
}

// A timeHandler is what one part of the program does with an event.
type timeHandler func(ctx context.Context, tx *state.Tx, key string, e timeEvent) error

// report produces a result. Some calls are slow or fail at first, so that a Drain takes time and several commits.
func (p *timeProgram) report(ctx context.Context, tx *state.Tx, key string, parts ...any) error {
	line := timeLine(key, parts...)
	timeResults.Produce(tx, key, line)
	if !p.stumbles {
		return nil
	}
	switch crc32.ChecksumIEEE([]byte(line)) % 20 {
	case 0:
		kit.Pause(ctx, 150*time.Millisecond)
	case 1:
		if _, hasFailed := p.failed.LoadOrStore(line, true); !hasFailed {
			return errProcFlaw
		}
	}
	return nil
}

func (p *timeProgram) register(proc *state.Processor) {
	setUps := map[timePart]func(*state.Processor) timeHandler{
		timeTumbling: p.tumbling, timeHopping: p.hopping, timeSessions: p.sessions, timeCalendar: p.calendar,
		timeJoin: p.join, timeDeadlines: p.deadlines, timeChain: p.firstStage, timeTies: p.ties,
	}
	var handlers []timeHandler
	for _, part := range p.parts {
		handlers = append(handlers, setUps[part](proc))
	}
	handle := func(ctx context.Context, tx *state.Tx, r state.Record[timeEvent]) error {
		if r.IsTombstone {
			return p.report(ctx, tx, r.Key, "tombstone")
		}
		if r.Value.At.IsZero() {
			return p.report(ctx, tx, r.Key, "no time")
		}
		for _, handler := range handlers {
			if err := handler(ctx, tx, r.Key, r.Value); err != nil {
				return err
			}
		}
		return nil
	}
	for _, in := range p.inputs {
		input := state.Input[timeEvent]{Topic: in.topic, MaxDelay: in.maxDelay, Time: func(e timeEvent) time.Time { return e.At }}
		input.Handle(proc, handle)
	}
}

func timeAddTo(w state.Window[timeIDs]) timeHandler {
	return func(_ context.Context, tx *state.Tx, key string, e timeEvent) error {
		w.Add(tx, key, e.At, timeIDs{e.ID}.addTo)
		return nil
	}
}

// reported lets each window of w be a result, and returns w.
func (p *timeProgram) reported(proc *state.Processor, w state.Window[timeIDs]) state.Window[timeIDs] {
	w.Handle(proc, func(ctx context.Context, tx *state.Tx, closed state.Windowed[timeIDs]) error {
		return p.report(ctx, tx, closed.Key, w.Name, timeSpan(closed.Start, closed.End), closed.Value)
	})
	return w
}

func (p *timeProgram) tumbling(proc *state.Processor) timeHandler {
	return timeAddTo(p.reported(proc, state.Window[timeIDs]{Name: "tumbling", Size: p.size, Grace: exactGrace(p.grace)}))
}

func (p *timeProgram) hopping(proc *state.Processor) timeHandler {
	return timeAddTo(p.reported(proc, state.Window[timeIDs]{Name: "hopping", Size: p.size, Step: p.step, Grace: exactGrace(p.grace)}))
}

func (p *timeProgram) sessions(proc *state.Processor) timeHandler {
	merge := func(earlier, later timeIDs) timeIDs { return append(earlier, later...) }
	return timeAddTo(p.reported(proc, state.Window[timeIDs]{Name: "session", Gap: p.gap, Merge: merge, Grace: exactGrace(p.grace)}))
}

// calendar adds local hours to days, and days to months.
func (p *timeProgram) calendar(proc *state.Processor) timeHandler {
	hours := state.Window[timeIDs]{Name: "hour", Size: time.Hour, Location: p.zone, Grace: exactGrace(p.grace)}
	days := state.Window[timeIDs]{Name: "day", Size: 24 * time.Hour, Location: p.zone, Grace: exactGrace(p.grace)}
	months := state.Window[timeIDs]{Name: "month", Months: 1, Location: p.zone, Grace: exactGrace(p.grace)}
	months.Handle(proc, func(ctx context.Context, tx *state.Tx, month state.Windowed[timeIDs]) error {
		return p.report(ctx, tx, month.Key, "month", month.Start.Format(time.DateOnly), month.Value)
	})
	days.Handle(proc, func(ctx context.Context, tx *state.Tx, day state.Windowed[timeIDs]) error {
		months.Add(tx, day.Key, day.Start, day.Value.addTo)
		return p.report(ctx, tx, day.Key, "day", day.Start.Format(time.DateOnly), day.Value)
	})
	hours.Handle(proc, func(ctx context.Context, tx *state.Tx, hour state.Windowed[timeIDs]) error {
		days.Add(tx, hour.Key, hour.Start, hour.Value.addTo)
		return p.report(ctx, tx, hour.Key, "hour", timeSpan(hour.Start, hour.End), hour.Value)
	})
	return timeAddTo(hours)
}

// join pairs orders with payments, and collects in windows those that find no partner.
func (p *timeProgram) join(proc *state.Processor) timeHandler {
	unpaired := p.reported(proc, state.Window[timeIDs]{Name: "unpaired", Size: p.size, Grace: p.within + p.grace + time.Millisecond})
	join := state.Join[int, int]{
		Name: "pairs", Within: p.within, Grace: p.grace,
		UnpairedLeft: p.inputs[timeOrders].reportsUnpaired, UnpairedRight: p.inputs[timePayments].reportsUnpaired,
	}
	orders, payments := join.Handle(proc, func(ctx context.Context, tx *state.Tx, j state.Joined[int, int]) error {
		switch {
		case !j.HasRight:
			unpaired.Add(tx, j.Key, j.LeftAt, timeIDs{j.Left}.addTo)
		case !j.HasLeft:
			unpaired.Add(tx, j.Key, j.RightAt, timeIDs{j.Right}.addTo)
		default:
			return p.report(ctx, tx, j.Key, "pair", j.Left, j.Right)
		}
		return nil
	})
	return func(ctx context.Context, tx *state.Tx, key string, e timeEvent) error {
		if e.Input == timeOrders {
			return orders.Add(ctx, tx, key, e.At, e.ID)
		}
		return payments.Add(ctx, tx, key, e.At, e.ID)
	}
}

// deadlines reports the orders that have no payment before their deadline. The payment may be handled first.
func (p *timeProgram) deadlines(proc *state.Processor) timeHandler {
	type unpaid struct {
		Key   string
		Order int
	}
	timer := state.Timer[unpaid]{Name: "unpaid", Grace: p.grace}
	timer.Handle(proc, func(ctx context.Context, tx *state.Tx, due state.Due[unpaid]) error {
		return p.report(ctx, tx, due.Value.Key, "unpaid", due.Value.Order, due.At)
	})
	return func(_ context.Context, tx *state.Tx, key string, e timeEvent) error {
		order := state.Key(key, fmt.Sprint(e.Order))
		if e.Input == timeOrders {
			timer.Set(tx, order, e.At.Add(p.within), unpaid{key, e.Order})
		} else {
			timePaidAt.Put(tx, order, e.At)
		}
		paidAt, isPaid := timePaidAt.Get(tx, order)
		if due, isSet := timer.Get(tx, order); isSet && isPaid && paidAt.Before(due.At) {
			timer.Stop(tx, order)
		}
		return nil
	}
}

// ties reports for each payment whether its order was handled before it. Only this part depends on the order of the records.
func (p *timeProgram) ties(*state.Processor) timeHandler {
	return func(ctx context.Context, tx *state.Tx, key string, e timeEvent) error {
		order := state.Key(key, fmt.Sprint(e.Order))
		if e.Input == timeOrders {
			timeOrdered.Put(tx, order, true)
			return nil
		}
		_, isOrdered := timeOrdered.Get(tx, order)
		return p.report(ctx, tx, key, "follows", e.Order, isOrdered)
	}
}

func (p *timeProgram) firstStage(proc *state.Processor) timeHandler {
	w := state.Window[timeIDs]{Name: "linked", Size: p.step, Grace: exactGrace(p.grace)}
	w.Handle(proc, func(_ context.Context, tx *state.Tx, closed state.Windowed[timeIDs]) error {
		timeLink.ProduceAt(tx, closed.Key, closed.Value, closed.Start)
		return nil
	})
	return timeAddTo(w)
}

// registerSecondStage sums up the windows of the first stage. Those close in their order, so it needs a Grace only after shards.
func (p *timeProgram) registerSecondStage(proc *state.Processor) {
	w := p.reported(proc, state.Window[timeIDs]{Name: "chained", Size: timeChainFactor * p.step, Grace: exactGrace(p.linkGrace)})
	input := state.Input[timeIDs]{Topic: timeLink.Topic, MaxDelay: p.linkDelay}
	input.Handle(proc, func(_ context.Context, tx *state.Tx, r state.Record[timeIDs]) error {
		w.Add(tx, r.Key, r.Time, r.Value.addTo)
		return nil
	})
}
