package state_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// These are the types of one value in several deploys.
type (
	withTotal struct{ ID, Total int64 }
	withSum   struct{ ID, Sum int64 }
	withBoth  struct{ ID, Total, Sum int64 }
	withNone  struct{ ID int64 }
	withTag   struct {
		ID  int64
		Sum int64 `json:"total"`
	}
	withDecoder withSum
)

func (w *withDecoder) UnmarshalJSON(data []byte) error {
	var both withBoth
	err := json.Unmarshal(data, &both)
	*w = withDecoder{both.ID, both.Total + both.Sum}
	return err
}

const renamed = `drops the field "Total" and adds "Sum"`

func accountsOf[V any]() state.Table[V] { return state.Table[V]{Name: "accounts"} }

// changing returns a program whose handler reads the account of each record, and writes it unless change is nil.
func changing[V any](change func(account *V, n int64)) func(p *state.Processor) {
	return func(p *state.Processor) {
		events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
			account, _ := accountsOf[V]().Get(tx, e.Key)
			if change != nil {
				change(&account, e.Value.N)
				accountsOf[V]().Put(tx, e.Key, account)
			}
			return nil
		})
	}
}

var (
	addingToTotal = changing(func(a *withTotal, n int64) { a.Total += n })
	addingToSum   = changing(func(a *withSum, n int64) { a.Sum += n })
)

// deploy runs a program for one record.
func (r *rig) deploy(program func(p *state.Processor), n int64) {
	p := r.start(program)
	r.sendAt("a", n, epoch)
	r.settle()
	p.stop()
}

func accountIn[V any](in *instance) (account V, err error) {
	err = in.View(in.rig.Context(), func(v *state.View) error {
		account, _ = accountsOf[V]().Get(v, "a")
		return nil
	})
	return account, err
}

// A renamed field stops the handler, an Update and a View. The record waits, and counts once the old name is back.
func TestRenamedFieldOfATableIsRefused(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.deploy(addingToTotal, 500)

		r.config.MaxAttempts = 1
		p := r.start(addingToSum)
		r.sendAt("a", 1, epoch)
		time.Sleep(time.Minute)
		kit.Contains(r, r.log.String(), "processor is stuck", "table accounts")
		_, err := accountIn[withSum](p)
		kit.Says(r, err, stream.ErrInvalidConfig, renamed)
		kit.Says(r, p.update(func(tx *state.Tx) { accountsOf[withSum]().Put(tx, "b", withSum{}) }), stream.ErrInvalidConfig, renamed)
		p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "other", 1) })
		p.stop()

		p = r.start(changing(func(a *withTag, n int64) { a.Sum += n }))
		r.settle()
		kit.Eq(r, "sum", kit.Must(accountIn[withTag](p))(r).Sum, 501)
	})
}

// Run refuses a window, a timer and a join, unless they have no value.
func TestRenamedFieldOfAHandlerIsRefused(t *testing.T) {
	kit.Slow(t)
	type handle = func(p *state.Processor) func(tx *state.Tx)
	for name, c := range map[string]struct{ before, after handle }{
		"window w":                 {handlingWindow[withTotal], handlingWindow[withSum]},
		"timer t":                  {handlingTimer[withTotal], handlingTimer[withSum]},
		"the right side of join j": {handlingJoin[withTotal], handlingJoin[withSum]},
	} {
		t.Run(name, func(t *testing.T) {
			everywhere(t, func(r *rig) {
				var write func(tx *state.Tx)
				before := func(p *state.Processor) { summing(p); write = c.before(p) }
				after := func(p *state.Processor) { summing(p); write = c.after(p) }
				p := r.start(before)
				p.mustUpdate(write)
				p.stop()
				err := r.start(after).wait()
				kit.Says(r, err, stream.ErrInvalidConfig, "the type of "+name+" "+renamed)

				p = r.start(before)
				time.Sleep(time.Hour)
				r.sendAt("a", 1, time.Now())
				r.settle()
				p.stop()
				r.start(after).mustUpdate(write)
			})
		})
	}
}

func handlingWindow[V any](p *state.Processor) func(tx *state.Tx) {
	window := state.Window[V]{Name: "w", Size: 10 * time.Minute}
	window.Handle(p, nil)
	return func(tx *state.Tx) { window.Add(tx, "a", time.Now(), func(*V) {}) }
}

func handlingTimer[V any](p *state.Processor) func(tx *state.Tx) {
	timer := state.Timer[V]{Name: "t"}
	timer.Handle(p, func(ctxType, *state.Tx, state.Due[V]) error { return nil })
	return func(tx *state.Tx) { timer.Set(tx, "a", time.Now().Add(10*time.Minute), *new(V)) }
}

func handlingJoin[V any](p *state.Processor) func(tx *state.Tx) {
	join := state.Join[int, V]{Name: "j", Within: 10 * time.Minute}
	_, right := join.Handle(p, func(ctxType, *state.Tx, state.Joined[int, V]) error { return nil })
	return func(tx *state.Tx) { _ = right.Add(context.Background(), tx, "a", time.Now(), *new(V)) }
}

// One change for each deploy passes, also if that deploy only reads. So does a type that decodes the old name itself.
func TestChangesInSeparateDeploysPass(t *testing.T) {
	for name, c := range map[string]struct {
		between func(p *state.Processor)
		want    int64
	}{
		"drop first":      {changing[withNone](nil), 1},
		"add first":       {changing(func(a *withBoth, _ int64) { a.Sum = a.Total }), 501},
		"its own decoder": {changing(func(*withDecoder, int64) {}), 501},
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				r.deploy(addingToTotal, 500)
				r.deploy(c.between, 0)
				r.deploy(addingToSum, 1)
				kit.Eq(r, "sum", kit.Must(accountIn[withSum](r.start(addingToSum)))(r).Sum, c.want)
			})
		})
	}
}

// A type that reads only some fields does not hide those that the program writes.
func TestNarrowReadKeepsTheNames(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.deploy(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				accountsOf[withTotal]().Put(tx, e.Key, withTotal{1, 500})
				accountsOf[withNone]().Get(tx, e.Key)
				return nil
			})
		}, 0)
		_, err := accountIn[withSum](r.start(summing))
		kit.Says(r, err, stream.ErrInvalidConfig, renamed)
	})
}

// One Update can rewrite a table with another type. If it fails, the table keeps its names.
func TestUpdateThatReplacesAllValuesPasses(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.deploy(addingToTotal, 500)
		p := r.start(summing)
		migrate := func(result error) error {
			return p.Update(r.Context(), func(_ ctxType, tx *state.Tx) error {
				old, _ := accountsOf[withTotal]().Get(tx, "a")
				accountsOf[withTotal]().Delete(tx, "a")
				accountsOf[withSum]().Put(tx, "a", withSum{old.ID, old.Total})
				return result
			})
		}
		kit.Is(r, migrate(errBroken), errBroken)
		kit.Check(r, migrate(nil))
		kit.Eq(r, "sum", kit.Must(accountIn[withSum](p))(r).Sum, 500)
	})
}

// An import stores no names, so an export in which the field has been renamed fits the new type.
func TestImportAdoptsTheFirstType(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.deploy(addingToTotal, 500)
		var exported bytes.Buffer
		kit.Check(r, state.Export(r.Context(), r.client, "p", &exported, state.ExportOptions{}))
		edited := bytes.ReplaceAll(exported.Bytes(), []byte(`"Total"`), []byte(`"Sum"`))
		kit.Must(state.Import(r.Context(), r.client, "p", bytes.NewReader(edited), state.ImportOptions{Replace: true}))(r)
		r.deploy(addingToSum, 1)
		p := r.start(summing)
		kit.Eq(r, "sum", kit.Must(accountIn[withSum](p))(r).Sum, 501)
		_, err := accountIn[withTotal](p)
		kit.Says(r, err, stream.ErrInvalidConfig, `drops the field "Sum" and adds "Total"`)
	})
}

// A program that makes up the names of its tables does not make each checkpoint large.
func TestFieldNamesAreBounded(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(summing).mustUpdate(func(tx *state.Tx) {
			for i := range 2000 {
				state.Table[withTotal]{Name: fmt.Sprint("customer ", i)}.Put(tx, "a", withTotal{})
			}
		})
		kit.Eq(r, "warnings", r.log.Count("too many field names"), 1)
		for _, stored := range r.read(stateTopic) {
			if len(stored.Value) > 20<<10 {
				r.Fatalf("a record of the state has %d bytes", len(stored.Value))
			}
		}
	})
}
