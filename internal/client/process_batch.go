package client

// The load of a call of the function is the fraction of its time limit that the call has used. There are two limits,
// TransactionTimeout and MaxPollInterval, and the larger fraction counts.
const (
	// After a transaction fails with a load of overload or more, the next batch has 1/shrinkFactor of its records.
	overload     = 0.9
	shrinkFactor = 4
	// The batch size doubles if the load would stay below targetLoad even if the load grew in proportion to the records.
	targetLoad = 0.5
	// The size also doubles if the larger batch is predicted to process minSpeedup times as many records a second, and to use at
	// most spareShare of the time that is left.
	minSpeedup = 1.25
	spareShare = 0.75
	// A doubling by that prediction is undone if the measured speedup is less than usefulSpeedup.
	usefulSpeedup = 1.1
	// A trial is made after this many full batches without growth. The number doubles after each trial that leads to no growth.
	firstTrialAfter = 4
	lastTrialAfter  = 256
)

// batchSize decides how many records a transaction of Process takes.
//
// Part of the function's time may be a fixed cost that does not depend on the number of records, and only two calls of different
// sizes reveal that cost. So while the size is below its limit, an occasional call is a trial with another size. A trial is
// smaller, so that it cannot time out, unless the size is already 1.
type batchSize struct {
	current, limit int
	previous       sample // the last call, if it was committed
	beforeGuess    sample // the size before a step of isWorthGrowing, until a full batch has shown its effect
	steady         int    // full batches since the last change or trial
	trialAfter     int
}

// sample is a measured call.
type sample struct {
	records int
	load    float64
}

// rate is proportional to the records in a second.
func (s sample) rate() float64 { return float64(s.records) / s.load }

func newBatchSize(limit int) batchSize {
	return batchSize{current: limit, limit: limit, trialAfter: firstTrialAfter}
}

func (b *batchSize) isAtLimit() bool { return b.current == b.limit }

// next returns the maximum number of records for the next call.
func (b *batchSize) next() int {
	if b.isAtLimit() || b.steady < b.trialAfter {
		return b.current
	}
	b.steady = 0
	b.trialAfter = min(2*b.trialAfter, lastTrialAfter)
	if b.current == 1 {
		return 2
	}
	return b.current / 2
}

// shrink lowers the size to a fraction of the records on which a call has run out of time.
func (b *batchSize) shrink(records int) {
	trialAfter := b.trialAfter
	wasTrial := records > b.current
	*b = newBatchSize(b.limit)
	b.current = max(records/shrinkFactor, 1)
	if wasTrial {
		b.trialAfter = trialAfter
	}
}

// grow takes the measurement of a committed call, and doubles the size if there is time for more records. It undoes a doubling
// that isWorthGrowing has suggested, if the speedup has not come.
func (b *batchSize) grow(s sample) {
	previous := b.previous
	b.previous = s
	if before := b.beforeGuess; before.records > 0 && s.records == b.current {
		b.beforeGuess = sample{}
		isDoubled := s.records == 2*before.records // the step to the limit may be too short to tell
		if isDoubled && s.load >= targetLoad && s.rate() < usefulSpeedup*before.rate() {
			b.current = before.records
			b.previous = sample{}
			return
		}
		b.trialAfter = firstTrialAfter
	}

	doubled := min(2*b.current, b.limit)
	if s.load*float64(doubled)/float64(s.records) < targetLoad {
		b.trialAfter = firstTrialAfter
	} else if now, isWorth := b.isWorthGrowing(previous, s, doubled); isWorth {
		b.beforeGuess = sample{records: b.current, load: now}
	} else {
		if s.records == b.current {
			b.steady++
		}
		return
	}
	b.current = doubled
	b.steady = 0
}

// isWorthGrowing predicts whether batches of the given size would be worth it, by fitting a line through two measured calls.
// It also returns the load that the line predicts for the current size. It refuses calls that are close together in size, or far
// below the current size, because they would only show noise.
func (b *batchSize) isWorthGrowing(small, large sample, size int) (now float64, isWorth bool) {
	if small.records > large.records {
		small, large = large, small
	}
	if b.isAtLimit() || small.records == 0 || large.records < 2*small.records || large.records < b.current/2 {
		return 0, false
	}
	perRecord := max(large.load-small.load, 0) / float64(large.records-small.records)
	loadOf := func(records int) float64 { return large.load + perRecord*float64(records-large.records) }

	// The last step, up to the limit, may be too small to show a speedup, so the speedup is judged by a whole doubling.
	now = loadOf(b.current)
	isFaster := 2*now >= minSpeedup*loadOf(2*b.current)
	return now, isFaster && loadOf(size)-now <= spareShare*(1-now)
}
