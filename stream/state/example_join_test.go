package state_test

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type (
	Ad         struct{ Campaign string }
	Sale       struct{ Cents int }
	Conversion struct {
		HasSold bool
		Cents   int
	}
)

var (
	Ads         = state.Input[Ad]{Topic: "ads"} // both by visitor
	Sales       = state.Input[Sale]{Topic: "sales"}
	Conversions = state.Output[Conversion]{Topic: "conversions"}
	AdsAndSales = state.Join[Ad, Sale]{Name: "ads-and-sales", Within: time.Hour, Grace: time.Minute, UnpairedLeft: true}
)

func rateAds(p *state.Processor) {
	ads, sales := AdsAndSales.Handle(p, func(ctx context.Context, tx *state.Tx, j state.Joined[Ad, Sale]) error {
		Conversions.Produce(tx, j.Left.Campaign, Conversion{HasSold: j.HasRight, Cents: j.Right.Cents})
		return nil
	})
	Ads.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[Ad]) error {
		return ads.Add(ctx, tx, r.Key, r.Time, r.Value)
	})
	Sales.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[Sale]) error {
		return sales.Add(ctx, tx, r.Key, r.Time, r.Value)
	})
}

// A pair is reported at once, and an ad without a sale when its hour is over, also without further input.
func TestGuideJoin(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(rateAds).Processor
		kit.Must(Ads.Send(r.Context(), p, "ann", Ad{"tea"}))(r)
		kit.Must(Ads.Send(r.Context(), p, "bob", Ad{"tea"}))(r)
		time.Sleep(59 * time.Minute)
		kit.Must(Sales.Send(r.Context(), p, "ann", Sale{300}))(r)
		kit.Must(Sales.Send(r.Context(), p, "cat", Sale{500}))(r)
		r.settle()
		streamtest.RequireValues(r, r.read("conversions"), `{"HasSold":true,"Cents":300}`)
		time.Sleep(2 * time.Hour)
		streamtest.RequireValues(r, r.read("conversions")[1:], `{"HasSold":false,"Cents":0}`)
	})
}
