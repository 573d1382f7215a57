package usercode

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"math/big"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"
)

type (
	partial struct{ Count, sum int }
	stamped struct {
		time.Time
		Count int
	}
	ownByValue       stamped
	ownByPointer     stamped
	stampedOf[V any] struct {
		time.Time
		Value V
	}
	ownOf[V any]          stampedOf[V]
	ownByPointerOf[V any] stampedOf[V]
	host                  struct {
		netip.Addr
		Port int
	}
	tree struct {
		Children []tree
		ByName   map[string]*tree
	}
	partialTree struct {
		Next *partialTree
		Leaf [1]partial
	}
	chain struct {
		*chain
		N int
	}
	user   struct{ ID int }
	group  struct{ ID int }
	amount int
)

func (o ownByValue) MarshalJSON() ([]byte, error)    { return json.Marshal([]any{o.Time, o.Count}) }
func (o *ownByPointer) MarshalJSON() ([]byte, error) { return json.Marshal([]any{o.Time, o.Count}) }
func (o ownOf[V]) MarshalJSON() ([]byte, error)      { return json.Marshal([]any{o.Time, o.Value}) }

func (o *ownByPointerOf[V]) MarshalJSON() ([]byte, error) {
	return json.Marshal([]any{o.Time, o.Value})
}

// Each way in which JSON drops a field is found, and the error names the field.
func TestJSONTypeNamesTheDroppedField(t *testing.T) {
	for _, c := range []struct {
		value any
		want  string
	}{
		{partial{sum: 1}, "field sum of usercode.partial, which is not exported"},
		{map[string][]*partial{}, "field sum "},
		{partialTree{}, "in Leaf: JSON drops the field sum "},
		{struct{ *partial }{}, "field partial.sum "},
		{struct{ amount }{}, "field amount "},
		{chain{chain: &chain{}}, "field chain "},
		{stamped{}, "field Count of usercode.stamped, since the marshaler of the embedded time.Time"},
		{&stamped{}, "field Count "},
		{struct{ *stamped }{}, "field Count "},
		{stampedOf[int]{}, "field Value "},
		{ownByPointer{}, "field Count "},
		{host{}, "field Port "},
		{map[host]int{}, "field Port "},
		{&map[string]big.Int{}, "use *big.Int"},
		{struct{ N big.Int }{}, "use *big.Int"},
		{&struct {
			big.Int
			Unit string
		}{}, "field Unit "},
		{struct {
			json.Marshaler
			Unit string
		}{}, "field Unit "},
		{struct {
			user
			group
		}{}, `since group.ID also has the name "ID"`},
		{struct {
			ID string
			user
		}{}, "field user.ID "},
		{struct {
			A int `json:"B"`
			B int
		}{}, "field B "},
	} {
		if loss := JSONTypeOf(reflect.TypeOf(c.value)).Loss; !strings.Contains(fmt.Sprint(loss), c.want) {
			t.Errorf("%T: got %v, want %q", c.value, loss, c.want)
		}
	}
}

// A type that keeps its fields, or says that it means not to, has no loss.
func TestJSONTypeRaisesNoFalseAlarm(t *testing.T) {
	for _, value := range []any{
		0, []byte{}, struct{}{}, tree{}, time.Time{}, json.RawMessage{}, sql.NullTime{}, map[netip.Addr]any{},
		ownByValue{}, &ownByValue{}, &ownByPointer{}, ownOf[int]{}, &ownOf[*user]{}, &ownByPointerOf[string]{},
		struct{ time.Time }{}, struct{ ownByValue }{}, struct{ *user }{}, &struct{ N big.Int }{}, []big.Int{}, map[string]*big.Int{},
		struct {
			cached  int     `json:"-"`
			Skipped partial `json:"-"`
			_       int
			noCopy  struct{}
			None    [0]partial
		}{},
		struct {
			time.Time
			Cached string `json:"-"`
		}{},
		struct {
			user
			group `json:"group"`
		}{},
	} {
		if loss := JSONTypeOf(reflect.TypeOf(value)).Loss; loss != nil {
			t.Errorf("%T: %v", value, loss)
		}
	}
}

// For all pairs of tags, at equal and at different depths, there is a loss exactly if encoding/json leaves a field out.
func TestJSONTypeAgreesWithJSONOnNames(t *testing.T) {
	tags := []string{"", "A", "B", "a", "-,", ",omitempty", "A,string", "a b", "é", "€"}
	field := func(name, tag string, isEmbedded bool) reflect.StructField {
		f := reflect.StructField{Name: name, Type: reflect.TypeFor[int](), Tag: reflect.StructTag(fmt.Sprintf("json:%q", tag))}
		if isEmbedded {
			return reflect.StructField{Name: "Has" + name, Type: reflect.StructOf([]reflect.StructField{f}), Anonymous: true}
		}
		return f
	}
	for _, a := range tags {
		for _, b := range tags {
			for embedded := range 3 {
				v := reflect.New(reflect.StructOf([]reflect.StructField{field("A", a, embedded > 0), field("B", b, embedded > 1)})).Elem()
				v.FieldByName("A").SetInt(7)
				v.FieldByName("B").SetInt(7)
				data, err := json.Marshal(v.Interface())
				isWhole := strings.Count(string(data), "7") == 2
				if loss := JSONTypeOf(v.Type()).Loss; err != nil || isWhole != (loss == nil) {
					t.Errorf("%v gives %s, %v, and the loss %v", v.Type(), data, err, loss)
				}
			}
		}
	}
}
