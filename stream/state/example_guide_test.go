package state_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file has the programs of docs/guides/state.md and time.md, and runs them.

type Posting struct{ Cents int64 }

type Account struct{ Version, Balance int64 }

var (
	Accounts = state.Table[Account]{Name: "accounts"}
	Postings = state.Table[Posting]{Name: "postings"} // by account and version
	Posted   = state.Output[Posting]{Topic: "posted"} // for other services

	ErrConflict = errors.New("the account has another version")
)

func post(ctx context.Context, p *state.Processor, id string, expectedVersion int64, posting Posting) error {
	return p.Update(ctx, func(ctx context.Context, tx *state.Tx) error {
		account, _ := Accounts.Get(tx, id)
		if account.Version != expectedVersion {
			return ErrConflict
		}
		account = Account{account.Version + 1, account.Balance + posting.Cents}
		Accounts.Put(tx, id, account)
		Postings.Put(tx, state.Key(id, state.Number(account.Version)), posting)
		Posted.Produce(tx, id, posting)
		return nil
	})
}

func statement(ctx context.Context, p *state.Processor, id string) (account Account, postings []Posting, err error) {
	err = p.View(ctx, func(v *state.View) error {
		account, _ = Accounts.Get(v, id)
		postings = nil
		for _, posting := range Postings.Scan(v, state.Under(id)) { // add .Reversed() for the newest first
			postings = append(postings, posting)
		}
		return nil
	})
	return account, postings, err
}

// Of several appends at one version, one wins. Its caller reads it at once, in order, and apart from accounts with similar ids.
func TestGuideLedger(t *testing.T) {
	everywhere(t, func(r *rig) {
		ctx, p := r.Context(), r.start(func(*state.Processor) {}).Processor
		kit.Check(r, post(ctx, p, "anna", 0, Posting{1000}))
		for version := range int64(12) {
			var wins atomic.Int64
			together(3, func(int) {
				if err := post(ctx, p, "ann", version, Posting{version}); err == nil {
					wins.Add(1)
				} else if err != ErrConflict {
					r.Error(err)
				}
			})
			kit.Eq(r, "appends that have won", wins.Load(), 1)
		}
		account, postings, err := statement(ctx, p, "ann")
		kit.Check(r, err)
		kit.Eq(r, "statement", fmt.Sprint(account, postings), "{12 66} [{0} {1} {2} {3} {4} {5} {6} {7} {8} {9} {10} {11}]")
		kit.Eq(r, "records for others", len(r.read("posted")), 13)
	})
}

type (
	Order   struct{ Cents int64 }
	Payment struct{ Cents int64 }
)

var (
	Orders   = state.Input[Order]{Topic: "orders"}                              // both by the order's id
	Payments = state.Input[Payment]{Topic: "payments", MaxDelay: 2 * time.Hour} // their relay can lag
	Paid     = state.Table[time.Time]{Name: "paid", Keep: 24 * time.Hour}
	Deadline = state.Timer[Order]{Name: "deadline"}
	Unpaid   = state.Output[Order]{Topic: "unpaid"}
)

func watchOrders(p *state.Processor) {
	Orders.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[Order]) error {
		Deadline.Set(tx, r.Key, r.Time.Add(15*time.Minute), r.Value)
		return nil
	})
	Payments.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[Payment]) error {
		if at, isPaid := Paid.Get(tx, r.Key); !isPaid || r.Time.Before(at) {
			Paid.Put(tx, r.Key, r.Time)
		}
		return nil
	})
	Deadline.Handle(p, func(ctx context.Context, tx *state.Tx, due state.Due[Order]) error {
		if at, isPaid := Paid.Get(tx, due.Key); !isPaid || !at.Before(due.At) {
			Unpaid.Produce(tx, due.Key, due.Value)
		}
		return nil
	})
}

// The same orders are unpaid whether the processor runs meanwhile, or reads both topics a day later.
func TestGuideUnpaidOrders(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		send := func(topic string, ids ...int) {
			for _, id := range ids {
				streamtest.ProduceRecords(r, r.eng, topic, stream.Record{Key: []byte(strconv.Itoa(id)), Value: fmt.Appendf(nil, `{"Cents":%d}`, id)})
			}
		}
		p := r.start(watchOrders)
		send("payments", 1)
		time.Sleep(time.Second)
		send("orders", 1, 2, 3, 4)
		time.Sleep(14 * time.Minute)
		send("payments", 2)
		time.Sleep(2 * time.Minute)
		send("payments", 3)
		r.settle()
		streamtest.RequireValues(r, r.read("unpaid"), `{"Cents":3}`, `{"Cents":4}`)

		p.stop()
		r.config.Name = "replay"
		r.start(watchOrders)
		r.settle()
		streamtest.RequireValues(r, r.read("unpaid")[2:], `{"Cents":3}`, `{"Cents":4}`)
	})
}

// No paid order is reported while the relay of the payments is down for an hour.
func TestGuidePaymentsThatLag(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(watchOrders)
		var unsent []stream.Record
		for minute := range 121 {
			record := stream.Record{Key: fmt.Append(nil, minute), Value: fmt.Appendf(nil, `{"Cents":%d}`, minute)}
			streamtest.ProduceRecords(r, r.eng, "orders", record)
			time.Sleep(time.Minute)
			record.Timestamp = time.Now()
			if minute != 50 {
				unsent = append(unsent, record)
			}
			if minute < 30 || minute >= 90 {
				streamtest.ProduceRecords(r, r.eng, "payments", unsent...)
				unsent = nil
			}
		}
		r.settle()
		streamtest.RequireValues(r, r.read("unpaid"), `{"Cents":50}`)
	})
}

var (
	PerMinute  = state.Window[int]{Name: "per-minute", Size: time.Minute}
	MinutesOut = state.Output[int]{Topic: "minutes"}
	MinutesIn  = state.Input[int]{Topic: "minutes", MaxDelay: 3 * time.Hour} // in the second processor
)

func sendMinute(ctx context.Context, tx *state.Tx, minute state.Windowed[int]) error {
	MinutesOut.ProduceAt(tx, minute.Key, minute.Value, minute.Start)
	return nil
}

// The second processor of a chain has whole hours, although the first is down for two.
func TestGuideChain(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		r.config.Name = "second"
		second := r.start(func(p *state.Processor) {
			MinutesIn.Handle(p, func(_ ctxType, tx *state.Tx, m state.Record[int]) error {
				hourly.Add(tx, m.Key, m.Time, func(n *int64) { *n += int64(m.Value) })
				return nil
			})
			hourly.Handle(p, printWindow)
		})
		r.config.Name = "first"
		counting := func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				PerMinute.Add(tx, e.Key, e.Time, func(n *int) { *n++ })
				return nil
			})
			PerMinute.Handle(p, sendMinute)
		}
		var first *instance
		for minute := range 240 {
			switch minute {
			case 0, 150:
				first = r.start(counting)
			case 30:
				first.stop()
			}
			r.sendAt("a", 1, time.Now())
			time.Sleep(time.Minute)
		}
		kit.Eq(r, "billed before the end", r.billed(), 180)
		first.drain()
		second.drain()
		r.wantOut("a 00:00-01:00 60", "a 01:00-02:00 60", "a 02:00-03:00 60", "a 03:00-04:00 60")
	})
}

type Click struct {
	Page string
	At   time.Time
}

type Visit struct {
	Start, LastClick time.Time
	Clicks           int
}

var (
	Clicks   = state.Input[Click]{Topic: "clicks", Time: func(c Click) time.Time { return c.At }} // by visitor
	Visits   = state.Output[Visit]{Topic: "visits"}
	Sessions = state.Window[int]{
		Name: "sessions", Gap: 30 * time.Minute, Grace: time.Minute,
		Merge: func(earlier, later int) int { return earlier + later },
	}
)

func findVisits(p *state.Processor) {
	Clicks.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[Click]) error {
		Sessions.Add(tx, r.Key, r.Time, func(clicks *int) { *clicks++ })
		return nil
	})
	Sessions.Handle(p, func(ctx context.Context, tx *state.Tx, s state.Windowed[int]) error {
		Visits.Produce(tx, s.Key, Visit{s.Start, s.End.Add(-Sessions.Gap), s.Value})
		return nil
	})
}

// A visit ends after half an hour without a click, also the last one.
func TestGuideSessions(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(findVisits)
		for _, pause := range []time.Duration{29 * time.Minute, 40 * time.Minute, 40 * time.Minute} {
			kit.Must(Clicks.Send(r.Context(), p.Processor, "ann", Click{"/", time.Now()}))(r)
			time.Sleep(pause)
		}
		streamtest.RequireValues(r, r.read("visits"),
			`{"Start":"2000-01-01T00:00:00Z","LastClick":"2000-01-01T00:29:00Z","Clicks":2}`,
			`{"Start":"2000-01-01T01:09:00Z","LastClick":"2000-01-01T01:09:00Z","Clicks":1}`)
	})
}

var (
	Visited  = state.Window[int]{Name: "visits", Size: 24 * time.Hour}   // by visitor and page
	Visitors = state.Window[int]{Name: "visitors", Size: 24 * time.Hour} // by page
)

func countVisit(tx *state.Tx, page, visitor string, at time.Time) {
	visits, _ := Visited.Add(tx, state.Key(visitor, page), at, func(n *int) { *n++ })
	if visits == 1 {
		Visitors.Add(tx, page, at, func(n *int) { *n++ })
	}
}

// The recipe counts more visitors than a value can hold, each once a day, and leaves nothing behind.
func TestGuideDistinctValues(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		const visitors = 1200
		p := r.start(func(p *state.Processor) {
			Visited.Handle(p, nil)
			Visitors.Handle(p, func(_ ctxType, tx *state.Tx, w state.Windowed[int]) error {
				sums.Put(tx, strconv.Itoa(w.Start.Day()), int64(w.Value))
				return nil
			})
		})
		for _, visits := range []int{2 * visitors, 3} {
			p.mustUpdate(func(tx *state.Tx) {
				for i := range visits {
					countVisit(tx, "home", fmt.Sprintf("%01000d", i%visitors), tx.Now())
				}
			})
			kit.Advance(day + time.Minute)
		}
		p.wantSums("1:1200 2:3")
		p.view(func(v *state.View) { kit.Eq(r, "open visits", len(slices.Collect(Visited.Scan(v, state.Range{}))), 0) })
		kit.Eq(r, "a warning", strings.Contains(r.log.String(), "keeps growing"), false)
	})
}

// A value that grows gets one warning long before its error, and both name the recipe. One that is merely large gets none.
func TestGrowingValueLeadsToTheRecipe(t *testing.T) {
	onEngine(t, func(r *rig) {
		const section = "Count distinct values"
		kit.Contains(r, string(kit.Must(os.ReadFile("../../docs/guides/state.md"))(r)), "## "+section+"\n")
		ids := state.Window[map[string]bool]{Name: "ids", Size: day}
		p := r.start(summing)
		add := func(key string, bytes int) error {
			kit.Advance(time.Hour) // the logger drops quick repeats by itself
			return p.update(func(tx *state.Tx) {
				ids.Add(tx, key, tx.Now(), func(seen *map[string]bool) { *seen = map[string]bool{strings.Repeat("x", bytes): true} })
			})
		}
		warnings := func() int { return strings.Count(r.log.String(), section) }
		kit.Check(r, errors.Join(add("large", 90_000), add("large", 90_000), add("home", 10), add("home", 30_000)))
		kit.Eq(r, "warnings", warnings(), 0)
		kit.Check(r, errors.Join(add("home", 40_000), add("home", 50_000)))
		kit.Eq(r, "warnings", warnings(), 1)
		kit.Contains(r, r.log.String(), "keeps growing", "window ids")
		kit.Says(r, add("home", state.MaxValue), stream.ErrRecordTooLarge, section)
	})
}

func closeOldDay(ctx context.Context, tx *state.Tx, old state.Windowed[map[string]bool]) error {
	for visitor := range old.Value {
		if _, isCounted := Visited.Get(tx, state.Key(visitor, old.Key), old.Start); !isCounted {
			Visitors.Add(tx, old.Key, old.Start, func(n *int) { *n++ })
		}
	}
	return nil
}

// The ids of an old window with a full map count too, and no visitor counts twice.
func TestGuideFromAMapToKeys(t *testing.T) {
	onEngine(t, func(r *rig) {
		visitors := kit.Size(100, 77_000)
		old := state.Window[map[string]bool]{Name: "old", Size: day}
		p := r.start(func(p *state.Processor) {
			old.Handle(p, closeOldDay)
			Visited.Handle(p, nil)
			Visitors.Handle(p, func(_ ctxType, tx *state.Tx, w state.Windowed[int]) error {
				sums.Put(tx, w.Key, int64(w.Value))
				return nil
			})
		})
		p.mustUpdate(func(tx *state.Tx) {
			for page, count := range map[string]int{"home": visitors, "shop": 2} {
				old.Add(tx, page, tx.Now(), func(ids *map[string]bool) {
					*ids = map[string]bool{}
					for id := range count {
						(*ids)[strconv.Itoa(id)] = true
					}
				})
				countVisit(tx, page, "1", tx.Now())
				countVisit(tx, page, "c", tx.Now())
			}
		})
		kit.Advance(day + time.Minute)
		p.wantSums(fmt.Sprintf("home:%d shop:3", visitors+1))
	})
}
