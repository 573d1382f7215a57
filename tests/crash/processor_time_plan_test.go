package crash

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
	_ "time/tzdata" // the host may have no zone files
)

// This file draws the settings of a program, its input, and when each record reaches its partition. Disorder goes right up to Grace, and
// lag up to MaxDelay.

// A timeFeed is a way in which the input arrives.
type timeFeed string

const (
	timeLive    timeFeed = "live"    // as it happens
	timeRelayed timeFeed = "relayed" // the same, through relays that lag
	timeImport  timeFeed = "import"  // old rows, in batches that reach the partitions at different times
	timeFile    timeFeed = "file"    // the same in any order, with a Grace that covers them all
	timeBacklog timeFeed = "backlog" // old rows, sorted, that are there before the processor
)

var timeFeeds = []timeFeed{timeLive, timeRelayed, timeImport, timeFile, timeBacklog}

// A timePart is something that a program computes. A program has only some, since what one waits for can hide a fault of another.
type timePart string

const (
	timeTumbling  timePart = "tumbling"
	timeHopping   timePart = "hopping"
	timeSessions  timePart = "sessions"
	timeCalendar  timePart = "calendar"
	timeJoin      timePart = "join"
	timeDeadlines timePart = "deadlines"
	timeChain     timePart = "chain"
	timeTies      timePart = "ties"
)

// The indexes of the inputs.
const (
	timeOrders = iota
	timePayments
)

const (
	timeUnits       = 60                     // how long orders come, in a plan's unit
	timeChainFactor = 3                      // how many windows of a chain's first stage make one of the second
	timeBatchSpread = 400 * time.Millisecond // how far apart the batches of one flush may arrive
	timeRunLimit    = 24 * time.Hour         // no run takes this long
)

// timeZones have odd offsets, or change their clocks near one of timeDates: at midnight, by half an hour, or on a month's last day.
var (
	timeZones = []string{"Asia/Kolkata", "Asia/Kathmandu", "Europe/Berlin", "America/Sao_Paulo", "Australia/Lord_Howe"}
	timeDates = []time.Time{
		time.Date(1999, time.February, 21, 2, 0, 0, 0, time.UTC), time.Date(1999, time.March, 27, 20, 0, 0, 0, time.UTC),
		time.Date(1999, time.October, 3, 3, 0, 0, 0, time.UTC), time.Date(1999, time.October, 30, 20, 0, 0, 0, time.UTC),
	}
)

type timePlan struct {
	isStrict bool // state.Config.Strict

	feed         timeFeed
	parts        []timePart
	inputs       [2]timeInput
	zone         *time.Location
	orders, keys int
	begin        time.Time     // of the events
	unit         time.Duration // many times are multiples of it, so that they meet each other and the ends of windows

	size, step, gap, within, grace, idle time.Duration

	linkDelay time.Duration // the MaxDelay of a chain's second stage
	linkGrace time.Duration // its Grace
	disorder  time.Duration
	// slack is how long faults may keep a record from its partition, before that is more than Grace and MaxDelay allow.
	slack    time.Duration
	stumbles bool // see timeProgram.report
}

type timeInput struct {
	topic           string
	partitions      int
	stamping        timeStamping
	lag, maxDelay   time.Duration
	reportsUnpaired bool
}

// A timeStamping is what a producer gives its records as their Timestamp.
type timeStamping string

const (
	timeOfWrite timeStamping = "write"
	timeOfEvent timeStamping = "event"
	timeOfNone  timeStamping = "none" // Kafka's -1
)

// A timeEvent is the value of a record: an order, or the payment for one.
type timeEvent struct {
	ID, Input int
	Order     int // the ID of the order
	At        time.Time
}

type timeRowKind int

const (
	timeIsEvent timeRowKind = iota
	timeIsTombstone
	timeIsEmpty // the value is {}
)

// A timeRow is a record of the input. If it is no event, its timeEvent only gives it a place among the others.
type timeRow struct {
	timeEvent
	kind      timeRowKind
	key       string
	partition int
	timestamp time.Time
	released  time.Time // At plus its disorder; the rows are sorted by it
	arrival   time.Time // by the wall clock
}

func (p *timePlan) isOld() bool { return p.feed != timeLive && p.feed != timeRelayed }

func (p *timePlan) has(part timePart) bool { return slices.Contains(p.parts, part) }

func (p *timePlan) units(r *rand.Rand, lo, hi int) time.Duration {
	return time.Duration(between(r, lo, hi)) * p.unit
}

// drawUpTo returns whole milliseconds, and often one of the two bounds.
func drawUpTo(r *rand.Rand, limit time.Duration) time.Duration {
	inside := time.Duration(r.Int64N(limit.Milliseconds()+1)) * time.Millisecond
	return pickFrom(r, 0, inside, inside, limit)
}

func drawTimePlan(r *rand.Rand, feed timeFeed) (p *timePlan, err error) {
	p = &timePlan{feed: feed, unit: time.Second, begin: time.Now().UTC().Add(5 * time.Second), stumbles: chance(r, 0.6)}
	p.idle = pickFrom(r, -1, 0, 5*time.Second, time.Second)
	if p.isOld() {
		p.unit = pickFrom(r, time.Second, 15*time.Minute, time.Hour, 24*time.Hour)
		p.begin = pickFrom(r, timeDates...).Add(-p.unit * timeUnits / 2)
	}
	p.orders = pickFrom(r, 8, 30, 60)
	p.keys = pickFrom(r, 2, 5, 16)
	if p.isOld() && chance(r, 0.03) { // more than one poll returns
		p.orders = 2500
		p.keys = 200
		p.stumbles = false
	}
	p.size = p.units(r, 3, 8)
	p.step = p.units(r, 1, 3)
	p.gap = p.units(r, 1, 6)
	p.within = p.units(r, 1, 5)
	p.grace = pickFrom(r, 0, p.units(r, 1, 6))
	p.disorder = p.grace
	p.linkDelay = time.Since(p.begin) + 10*p.unit + timeRunLimit

	parts := []timePart{timeTumbling, timeHopping, timeSessions, timeCalendar, timeJoin, timeDeadlines, timeChain}
	for _, i := range r.Perm(len(parts))[:pickFrom(r, 1, 2, 4, len(parts))] {
		p.parts = append(p.parts, parts[i])
	}
	for i, letter := range r.Perm(26)[:len(p.inputs)] {
		p.inputs[i] = timeInput{
			topic: fmt.Sprintf("%c-input", 'a'+letter), partitions: pickFrom(r, 1, 2, 3, 8),
			stamping: pickFrom(r, timeOfWrite, timeOfWrite, timeOfEvent, timeOfNone), reportsUnpaired: chance(r, 0.6),
		}
	}
	p.fitToFeed(r)
	p.zone, err = time.LoadLocation(pickFrom(r, timeZones...))
	return p, err
}

func (p *timePlan) fitToFeed(r *rand.Rand) {
	switch p.feed {
	case timeRelayed:
		p.slack = pickFrom(r, 0, time.Minute)
		p.inputs[timeOrders].lag = pickFrom(r, 0, p.units(r, 1, 30))
		p.inputs[timePayments].lag = p.units(r, 5, 30)
		for i := range p.inputs {
			p.inputs[i].maxDelay = p.inputs[i].lag + p.slack
		}
	case timeImport:
		p.idle = pickFrom(r, -1, time.Minute) // an import that brings nothing newer for Idle counts as ended
	case timeFile:
		p.slack = timeRunLimit
		p.disorder = 2 * timeUnits * p.unit
		p.grace = p.disorder + p.slack
	case timeBacklog:
		p.disorder = 0
		p.parts = append(p.parts, timeTies)
	}
}

// A timePlacement returns the partition for the key with a number.
type timePlacement func(key, partitions int) int

func timeKey(number int) string { return fmt.Sprint("k", number) }

// drawRows returns the input. The rows of a partition are in the order of their offsets.
func (p *timePlan) drawRows(r *rand.Rand, place timePlacement) []timeRow {
	rows := p.drawEvents(r, place)
	for range pickFrom(r, 0, 2, 12) {
		row := pickFrom(r, rows...)
		row.kind = pickFrom(r, timeIsTombstone, timeIsEmpty)
		rows = append(rows, row)
	}
	r.Shuffle(len(rows), func(i, j int) { rows[i], rows[j] = rows[j], rows[i] })
	slices.SortStableFunc(rows, func(a, b timeRow) int { return a.released.Compare(b.released) })

	if p.isOld() {
		scheduleBatches(r, rows)
	} else {
		p.scheduleRelays(r, rows)
	}
	lastArrivals := map[timeLane]time.Time{}
	for i := range rows {
		row := &rows[i]
		if last := lastArrivals[row.lane()]; last.After(row.arrival) {
			row.arrival = last
		}
		lastArrivals[row.lane()] = row.arrival
		row.timestamp = p.timestampOf(*row)
	}
	return rows
}

// beginsEmpty reports whether a partition has an empty row before its first event. Only Strict keeps such a row from moving the clock.
func beginsEmpty(rows []timeRow) bool {
	hasEvent := map[[2]int]bool{}
	for _, row := range rows {
		partition := [2]int{row.Input, row.partition}
		if row.kind == timeIsEmpty && !hasEvent[partition] {
			return true
		}
		hasEvent[partition] = hasEvent[partition] || row.kind == timeIsEvent
	}
	return false
}

// drawEvents returns orders and their payments. Many payments have the time of their order, or are right at its deadline.
func (p *timePlan) drawEvents(r *rand.Rand, place timePlacement) (rows []timeRow) {
	for range p.orders {
		key, order := r.IntN(p.keys), len(rows)
		add := func(input int, at time.Time) {
			rows = append(rows, timeRow{
				ID: len(rows), Input: input, Order: order, At: at,
				key: timeKey(key), partition: place(key, p.inputs[input].partitions), released: at.Add(drawUpTo(r, p.disorder)),
			})
		}
		at := p.begin.Add(p.units(r, 0, timeUnits) + drawUpTo(r, p.unit-time.Millisecond))
		add(timeOrders, at)
		if chance(r, 0.8) {
			nearDeadline := p.within + time.Duration(between(r, -1, 1))*time.Millisecond
			add(timePayments, at.Add(pickFrom(r, 0, nearDeadline, drawUpTo(r, 2*p.within)-p.unit)))
		}
	}
	return rows
}

// A timeLane is a partition of an input.
type timeLane struct{ input, partition int }

func (row timeRow) lane() timeLane { return timeLane{row.Input, row.partition} }

// scheduleBatches does what a producer does with a file: it flushes some rows at a time, as one batch for each partition.
func scheduleBatches(r *rand.Rand, rows []timeRow) {
	flush := time.Now().Add(drawUpTo(r, 5*time.Second))
	for flushed := range slices.Chunk(rows, 1+len(rows)/between(r, 1, 15)) {
		arrivals := map[timeLane]time.Time{}
		for i, row := range flushed {
			arrivals[row.lane()] = cmp.Or(arrivals[row.lane()], flush.Add(drawUpTo(r, timeBatchSpread)))
			flushed[i].arrival = arrivals[row.lane()]
		}
		flush = flush.Add(drawUpTo(r, 2*time.Second))
	}
}

// scheduleRelays holds up some rows, and with them those that follow in their partitions.
func (p *timePlan) scheduleRelays(r *rand.Rand, rows []timeRow) {
	rate := pickFrom(r, 0.1, 1)
	for i, row := range rows {
		rows[i].arrival = row.released
		if chance(r, rate) {
			rows[i].arrival = row.released.Add(drawUpTo(r, p.inputs[row.Input].lag))
		}
	}
}

func (p *timePlan) timestampOf(row timeRow) time.Time {
	switch stamping := p.inputs[row.Input].stamping; {
	case stamping == timeOfNone:
		return time.UnixMilli(-1)
	case stamping == timeOfEvent && row.kind == timeIsEvent:
		return row.At
	}
	return row.arrival
}
