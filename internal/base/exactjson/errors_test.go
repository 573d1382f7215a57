package exactjson

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// An error names the place and the types, and quotes no value and no key. The original is still there.
func TestErrorsQuoteNoData(t *testing.T) {
	const card = "4111111111111111"
	type line struct {
		Count  int8
		Quoted int `json:",string"`
		At     time.Time
		From   netip.Addr
		N      json.Number
	}
	type order struct {
		Lines map[string][]*line
		ByID  map[int8]bool
	}
	inLine := func(member string) string { return `{"Lines":{"CARD":[{` + member + `}]}}` }
	for data, want := range map[string]string{
		inLine(`"Count":CARD`):     "cannot unmarshal number into Lines[][].Count of type int8",
		inLine(`"Quoted":"xCARD"`): "into Lines[][].Quoted of type int",
		inLine(`"At":"CARD"`):      "the decoder of Lines[][].At of type time.Time fails with a *time.ParseError",
		inLine(`"From":"CARD"`):    "the decoder of Lines[][].From of type netip.Addr fails",
		inLine(`"N":"xCARD"`):      "into json.Number",
		`{"ByID":{"CARD":true}}`:   "into ByID[] of type int8",
		`CARD`:                     "cannot unmarshal number into exactjson.order",
		`{CARD}`:                   "invalid syntax at byte 2 of 18",
		`{"Lines":"CARD`:           "",
	} {
		data := []byte(strings.ReplaceAll(data, "CARD", card))
		_, errOfAll := UnmarshalAll(data, new(order))
		for _, err := range []error{Unmarshal(data, new(order)), errOfAll, DecodeStrictly(data, new(order))} {
			logged := kafka.WithoutPrivate(fmt.Sprint(err))
			if errors.Unwrap(err) == nil || !strings.Contains(logged, want) || strings.Contains(logged, "'") || strings.Contains(logged, card[:4]) {
				t.Errorf("%s: got %v, want %q", data, err, want)
			}
		}
	}

	stored := []byte(`{"` + card + `":1,"ann@example.com":1,"Ann Lee":1}`)
	_, errOfNumber := Marshal(json.Number("x" + card))
	_, errOfKey := Marshal(map[string]price{card: {500}})
	for _, err := range []error{CheckFields(stored, reflect.TypeFor[user]()), CheckRenamed(stored, reflect.TypeFor[user]()), errOfNumber, errOfKey} {
		if text := fmt.Sprint(err); err == nil || strings.Contains(text, card) || strings.Contains(text, "ann@") || strings.Contains(text, "Lee") {
			t.Errorf("got %v", err)
		}
	}
	_, isThere := errors.AsType[*time.ParseError](Unmarshal([]byte(`"a"`), new(time.Time)))
	kit.Eq(t, "the original is there", isThere, true)
}
