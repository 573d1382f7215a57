package state_test

import (
	"fmt"
	"maps"
	"math/big"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A table is a sorted map, whether its keys are committed, on their way or written by the running call, and failed calls leave nothing.
func TestTableAsAModel(t *testing.T) {
	kit.Slow(t)
	t.Parallel()
	kit.EachSeed(t, kit.Rounds(2, 50), func(t *testing.T, random *rand.Rand) {
		inBubble(t, false, func(r *rig) {
			p := r.start(func(*state.Processor) {})
			model := map[string]int64{}
			randomKey := func() string {
				return strings.Repeat(string([]byte{"\x00\x01a\xff"[random.IntN(4)]}), random.IntN(3)) + fmt.Sprint(random.IntN(20))
			}
			compare := func(reader state.Reader, model map[string]int64) {
				keys := state.Range{From: randomKey()[:random.IntN(2)], To: randomKey()[:random.IntN(2)], Reverse: random.IntN(2) == 0}
				var got, want []string
				for key, value := range sums.Scan(reader, keys) {
					got = append(got, fmt.Sprintf("%q=%d", key, value))
				}
				for _, key := range slices.Sorted(maps.Keys(model)) {
					if key >= keys.From && (keys.To == "" || key < keys.To) {
						want = append(want, fmt.Sprintf("%q=%d", key, model[key]))
					}
				}
				if keys.Reverse {
					slices.Reverse(want)
				}
				if !slices.Equal(got, want) {
					r.Errorf("%+v has\n%v, and should have\n%v", keys, got, want)
				}
			}

			together(8, func(int) { // calls run one at a time, so they can share the model
				for range 25 {
					_ = p.Update(r.Context(), func(_ ctxType, tx *state.Tx) error {
						changed := maps.Clone(model)
						for range random.IntN(20) {
							key := randomKey()
							if random.IntN(3) == 0 {
								sums.Delete(tx, key)
								delete(changed, key)
							} else {
								changed[key] = random.Int64N(100)
								sums.Put(tx, key, changed[key])
							}
							compare(tx, changed)
						}
						if random.IntN(4) == 0 {
							return errBroken
						}
						model = changed
						return nil
					})
				}
			})
			p.view(func(v *state.View) { compare(v, model) })
		})
	})
}

// A loop sees the changes that it makes ahead of itself, so it can delete what it visits.
func TestScanWhileChanging(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(*state.Processor) {})
		p.mustUpdate(func(tx *state.Tx) {
			for i := range int64(3000) {
				sums.Put(tx, state.Number(i), i)
			}
		})
		visits := 0
		p.mustUpdate(func(tx *state.Tx) {
			for key, n := range sums.Scan(tx, state.Range{}) {
				visits++
				sums.Delete(tx, key)
				sums.Delete(tx, state.Number(n+1))
			}
		})
		kit.Eq(r, "visits", visits, 1500)
		p.wantSums("")
	})
}

// No name reaches into another, nor into the windows or timers of the same name.
func TestNamesStayApart(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(*state.Processor) {})
		tables := []state.Table[int64]{{Name: "a"}, {Name: "ab"}, {Name: "a\x00"}, {Name: "a\xff"}, {Name: strings.Repeat("\xff", 255)}}
		p.mustUpdate(func(tx *state.Tx) {
			for i, table := range tables {
				table.Put(tx, "b", int64(i))
				table.Put(tx, "", int64(i))
			}
			state.Timer[int64]{Name: "a"}.Set(tx, "b", epoch.Add(day), 9)
			state.Window[int64]{Name: "a", Size: day}.Add(tx, "b", epoch, func(n *int64) { *n = 9 })
		})
		for i, table := range tables {
			p.wantTable(table, fmt.Sprintf(":%d b:%d", i, i))
		}
		for _, name := range []string{"", strings.Repeat("a", 256)} {
			err := p.update(func(tx *state.Tx) { state.Table[int64]{Name: name}.Put(tx, "k", 1) })
			kit.Says(r, err, stream.ErrInvalidConfig, "1 to 255 bytes")
		}
	})
}

// A key goes when Keep has passed since its last Put, also across a restart, and leaves nothing in the state.
func TestKeep(t *testing.T) {
	everywhere(t, func(r *rig) {
		seen := state.Table[int64]{Name: "seen", Keep: 10 * time.Minute}
		nothing := func(*state.Processor) {}
		p := r.start(nothing)
		p.mustUpdate(func(tx *state.Tx) {
			seen.Put(tx, "once", 1)
			seen.Put(tx, "twice", 1)
			seen.Put(tx, "kept", 1)
		})
		time.Sleep(5 * time.Minute)
		p.mustUpdate(func(tx *state.Tx) {
			seen.Put(tx, "twice", 2)
			state.Table[int64]{Name: "seen"}.Put(tx, "kept", 2)
		})
		p.stop()

		p = r.start(nothing)
		time.Sleep(4 * time.Minute)
		p.wantTable(seen, "kept:2 once:1 twice:2")
		time.Sleep(2 * time.Minute)
		p.wantTable(seen, "kept:2 twice:2")
		time.Sleep(5 * time.Minute)
		p.wantTable(seen, "kept:2")
		kit.Eq(r, "records of the state", r.metrics().Keys, 1)
	})
}

// In a handler, Keep counts on the processor's clock, so a replay drops the same duplicates as the first run did.
func TestKeepFollowsTheRecords(t *testing.T) {
	onEngine(t, func(r *rig) {
		seen := state.Table[bool]{Name: "seen", Keep: time.Hour}
		past := epoch.Add(-day)
		for _, after := range []time.Duration{0, 59 * time.Minute, time.Hour, 90 * time.Minute} {
			r.sendAt("id", 1, past.Add(after))
		}
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				if _, isRepeated := seen.Get(tx, e.Key); !isRepeated {
					seen.Put(tx, e.Key, true)
					out.Produce(tx, "", clockTime(e.Time))
				}
				return nil
			})
		})
		r.settle()
		r.wantOut("00:00:00", "01:00:00")
	})
}

// aliasing is a codec that keeps the bytes that it is given.
type aliasing struct{}

func (aliasing) Append(dst, v []byte) ([]byte, error) { return append(dst, v...), nil }
func (aliasing) Decode(src []byte) ([]byte, error)    { return src, nil }

// Values belong to the caller, an empty one is a value, and JSON loses none in silence.
func TestValues(t *testing.T) {
	everywhere(t, func(r *rig) {
		blobs := state.Table[[]byte]{Name: "blobs", Codec: aliasing{}}
		numbers := state.Table[big.Int]{Name: "numbers"}
		nothing := func(*state.Processor) {}
		p := r.start(nothing)
		p.mustUpdate(func(tx *state.Tx) {
			value := []byte("abc")
			blobs.Put(tx, "k", value)
			value[0] = 'x'
			got, _ := blobs.Get(tx, "k")
			got[1] = 'x'
			blobs.Put(tx, "empty", nil)
			numbers.Put(tx, "k", *big.NewInt(7))
		})
		type hidden struct{ n int }
		err := p.update(func(tx *state.Tx) { state.Table[hidden]{Name: "hidden"}.Put(tx, "k", hidden{1}) })
		kit.Says(r, err, stream.ErrInvalidRecord, "field n of")

		p.stop()
		r.start(nothing).view(func(v *state.View) {
			got, _ := blobs.Get(v, "k")
			_, hasEmpty := blobs.Get(v, "empty")
			number, _ := numbers.Get(v, "k")
			kit.Eq(r, "values", fmt.Sprint(string(got), " ", hasEmpty, " ", &number), "abc true 7")
		})
	})
}

// With a Dir, values that grow under the same keys do not stay in memory.
func TestGrowingValuesLeaveMemory(t *testing.T) {
	kit.LongOnly(t, "writes hundreds of megabytes")
	inBubble(t, false, func(r *rig) {
		r.eng = kit.Must(stream.Open(r.TempDir(), nil))(r)
		r.Cleanup(func() { _ = r.eng.Close() })
		r.client = r.eng
		r.config.Dir = r.TempDir()
		texts := state.Table[string]{Name: "texts", Codec: stream.StringCodec()}
		p := r.start(func(*state.Processor) {})
		before := kit.LiveHeap()
		for _, size := range []int{1, 500_000} {
			for i := range 600 {
				p.mustUpdate(func(tx *state.Tx) { texts.Put(tx, fmt.Sprint(i), strings.Repeat("x", size)) })
			}
		}
		if grown := kit.LiveHeap() - before; grown > 150<<20 {
			r.Fatalf("the heap has grown by %d MiB", grown>>20)
		}
	})
}

// A key that goes by the wall clock is gone on time, although the processor's clock is behind, or the processor is stuck.
func TestKeepByTheWallClock(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Idle = -1
		codes := state.Table[int64]{Name: "codes", Keep: 10 * time.Minute, WallClock: true}
		r.sendAt("a", 1, yesterday)
		p := r.start(summing)
		r.settle()
		keys := r.metrics().Keys
		kit.Eq(r, "format", r.format(), form.FirstFormat)
		kit.Advance(10 * time.Second)
		p.mustUpdate(func(tx *state.Tx) {
			state.Table[int]{Name: "brief", Keep: time.Second, WallClock: true}.Put(tx, "a", 1)
		})
		kit.Advance(3 * time.Second)
		kit.Eq(r, "stored records", r.metrics().Keys, keys)
		p.mustUpdate(func(tx *state.Tx) {
			state.Table[int64]{Name: codes.Name, Keep: time.Second}.Put(tx, "ann", 0) // as before a deploy
			codes.Put(tx, "ann", 1)
			codes.Put(tx, "bob", 2)
		})
		kit.Advance(9 * time.Minute)
		p.mustUpdate(func(tx *state.Tx) { codes.Put(tx, "bob", 3) })
		p.wantTable(codes, "ann:1 bob:3")
		kit.Advance(time.Minute + 2*time.Second)
		kit.Eq(r, "stored records", r.metrics().Keys, keys+2)
		p.stop()

		r.send("a", 1)
		p = r.start(func(p *state.Processor) {
			events.Handle(p, func(ctxType, *state.Tx, record) error { return errBroken })
		})
		p.wantTable(codes, "bob:3")
		kit.Advance(8*time.Minute + 58*time.Second)
		p.wantTable(codes, "")
		p.mustUpdate(func(tx *state.Tx) {
			_, isValid := codes.Get(tx, "bob")
			kit.Eq(r, "the code is valid", isValid, false)
		})
		kit.Eq(r, "format", r.format(), form.TimeFormat)
	})
}

var holds = state.Table[int64]{Name: "holds", Keep: 10 * time.Minute}

// paying prints for each event whether a table has its key.
func paying(table state.Table[int64]) func(p *state.Processor) {
	return func(p *state.Processor) {
		events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
			_, isHeld := table.Get(tx, e.Key)
			out.Produce(tx, "", fmt.Sprint(e.Value.N, " ", isHeld))
			return nil
		})
	}
}

func (in *instance) updateSees(table state.Table[int64], key string) (isThere bool) {
	in.mustUpdate(func(tx *state.Tx) { _, isThere = table.Get(tx, key) })
	return isThere
}

// A payment that was stored in time finds the hold of an Update, however late it is handled. A later payment does not, and with WallClock
// none does.
func TestKeyOfAnUpdateWaitsForTheBacklog(t *testing.T) {
	for _, isByWall := range []bool{false, true} {
		t.Run(fmt.Sprint("WallClock ", isByWall), func(t *testing.T) {
			everywhere(t, func(r *rig) {
				table := holds
				table.WallClock = isByWall
				p := r.start(paying(table))
				p.mustUpdate(func(tx *state.Tx) { table.Put(tx, "seat", 1) })
				p.stop()
				kit.Advance(time.Minute)
				r.send("seat", 1)
				kit.Advance(14 * time.Minute)
				r.send("seat", 2)
				kit.Advance(6 * time.Minute)

				// A script leaves the key to the service, and so does a service that is stuck.
				for _, program := range []func(*state.Processor){
					func(*state.Processor) {},
					func(p *state.Processor) {
						events.Handle(p, func(ctxType, *state.Tx, record) error { return errBroken })
					},
				} {
					p = r.start(program)
					kit.Eq(r, "an Update sees it at once", p.updateSees(table, "seat"), !isByWall)
					kit.Advance(2 * time.Second)
					kit.Eq(r, "an Update sees it", p.updateSees(table, "seat"), !isByWall)
					p.wantTable(table, "")
					p.stop()
				}

				p = r.start(paying(table))
				r.settle()
				r.wantOut(fmt.Sprint("1 ", !isByWall), "2 false")
				kit.Eq(r, "an Update sees it at last", p.updateSees(table, "seat"), false)
			})
		})
	}
}

// Without a backlog the key goes on time, though no record shows that, and a record with an old Timestamp does not bring it back.
func TestKeyOfAnUpdateGoesOnTimeWithoutABacklog(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Idle = -1
		p := r.start(paying(holds))
		p.mustUpdate(func(tx *state.Tx) { holds.Put(tx, "seat", 1) })
		kit.Advance(holds.Keep - time.Second)
		kit.Eq(r, "before its time", p.updateSees(holds, "seat"), true)
		kit.Advance(2 * time.Second)
		kit.Eq(r, "after its time", p.updateSees(holds, "seat"), false)
		streamtest.ProduceRecords(r, r.eng, events.Topic, stream.Record{Key: []byte("seat"), Value: []byte(`{"N":1}`), Timestamp: yesterday})
		r.settle()
		r.wantOut("1 false")
	})
}

// A processor without inputs has nothing to wait for.
func TestKeyOfAnUpdateWithoutInputs(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(*state.Processor) {})
		kit.Advance(time.Millisecond)
		p.mustUpdate(func(tx *state.Tx) { holds.Put(tx, "seat", 1) })
		kit.Advance(holds.Keep)
		kit.Eq(r, "it is there", p.updateSees(holds, "seat"), false)
	})
}
