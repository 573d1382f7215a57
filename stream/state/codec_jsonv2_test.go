package state_test

import (
	"encoding/json/jsontext"
	"fmt"
	"reflect"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/fastjson"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/state"
)

// money has no field that JSON could see.
type money struct{ cents int64 }

func (m money) MarshalJSONTo(e *jsontext.Encoder) error { return e.WriteToken(jsontext.Int(m.cents)) }

func (m *money) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	token, err := d.ReadToken()
	if err == nil {
		m.cents, err = token.Int()
	}
	return err
}

// level would be plain without its method.
type level int

func (*level) UnmarshalJSONFrom(*jsontext.Decoder) error { panic("it must not run on the second core") }

func TestMethodsOfJSONV2(t *testing.T) {
	kit.Eq(t, "is plain", fastjson.IsPlain(reflect.TypeFor[struct{ Level level }]()), false)
	type price struct {
		Amount  money
		Wrapped struct{ money }
	}
	onEngine(t, func(r *rig) {
		prices := state.Table[price]{Name: "prices"}
		in := r.start(summing)
		in.mustUpdate(func(tx *state.Tx) { prices.Put(tx, "tea", price{money{250}, struct{ money }{money{3}}}) })
		in.view(func(v *state.View) { kit.Eq(r, "price", fmt.Sprint(prices.Get(v, "tea")), "{{250} {{3}}} true") })
		kit.Eq(r, "warnings", r.log.Count("WARN"), 0)
	})
}
