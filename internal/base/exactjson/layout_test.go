package exactjson

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"reflect"
	"regexp"
	"strings"
	"sync"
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

// message has the shape of a protobuf message.
type message struct {
	state         struct{ info *int }
	Name          string
	sizeCache     int32
	unknownFields []byte
}

func (*message) ProtoReflect() {}

// opaqueMessage hides its data.
type opaqueMessage struct {
	sizeCache  int32
	hiddenName string
}

func (*opaqueMessage) ProtoReflect() {}

// rule compiles its pattern again when it is decoded, but forgets its hits.
type rule struct {
	Pattern  string
	compiled *regexp.Regexp
	hits     int
}

func (r *rule) UnmarshalJSON(data []byte) (err error) {
	type plain rule
	if err = json.Unmarshal(data, (*plain)(r)); err == nil {
		r.compiled, err = regexp.Compile(r.Pattern)
	}
	return err
}

// Each way in which JSON drops a field is found, and the error names the field. The zero value of the same type passes.
func TestMarshalNamesTheDroppedField(t *testing.T) {
	one := *big.NewInt(1)
	for _, c := range []struct {
		value any
		want  string
	}{
		{partial{sum: 1}, "field sum of exactjson.partial, which is not exported"},
		{map[string][]*partial{"a": {nil, {sum: 1}}}, "field sum "},
		{partialTree{Next: &partialTree{Leaf: [1]partial{{sum: 1}}}}, "in Next: in Leaf: "},
		{struct{ *partial }{&partial{sum: 1}}, "field partial.sum "},
		{struct{ amount }{1}, "field amount "},
		{chain{chain: &chain{N: 1}}, "field chain.N "},
		{stamped{Count: 1}, "field Count of exactjson.stamped, since the marshaler of the embedded time.Time"},
		{&stamped{Count: 1}, "field Count "},
		{[]struct{ *stamped }{{&stamped{Count: 1}}}, "field Count "},
		{stampedOf[int]{Value: 1}, "field Value "},
		{ownByPointer{Count: 1}, "field Count "},
		{host{Port: 1}, "field Port "},
		{map[host]int{{Port: 1}: 1}, "field Port "},
		{&map[string]big.Int{"a": one}, "use *big.Int"},
		{struct{ N big.Int }{one}, "use *big.Int"},
		{&struct {
			big.Int
			Unit string
		}{Unit: "m"}, "field Unit "},
		{[]struct {
			json.Marshaler
			Unit string
		}{{time.Time{}, "m"}}, "field Unit "},
		{struct {
			user
			group
		}{user: user{1}}, `since group.ID also has the name "ID"`},
		{struct {
			ID string
			user
		}{user: user{1}}, "field user.ID "},
		{struct {
			A int `json:"B"`
			B int
		}{B: 1}, "field B "},
		{&opaqueMessage{sizeCache: 3, hiddenName: "a"}, "field hiddenName "},
		{struct{ sizeCache int }{1}, "field sizeCache "},
		{&rule{Pattern: "a", hits: 1}, "field hits "},
	} {
		if _, err := Marshal(c.value); !errors.Is(err, ErrNotKept) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%T: got %v, want %q", c.value, err, c.want)
		}
		if _, err := MarshalOneWay(reflect.Zero(reflect.TypeOf(c.value)).Interface()); err != nil {
			t.Errorf("the zero %T: %v", c.value, err)
		}
	}
}

// A value that keeps its data, or says that it means not to, has no loss.
func TestMarshalRaisesNoFalseAlarm(t *testing.T) {
	now, one := time.Now(), *big.NewInt(1)
	locked := &struct {
		sync.Mutex
		mu sync.RWMutex
		N  int
	}{}
	locked.Lock()
	locked.mu.RLock()
	for _, value := range []any{
		nil, 1, []byte{1}, struct{}{}, tree{Children: []tree{{}}}, now, json.RawMessage("1"), sql.NullTime{Time: now},
		map[netip.Addr]any{netip.IPv6Loopback(): 1}, partial{Count: 1}, locked, struct{ seen map[int]bool }{map[int]bool{}},
		ownByValue{now, 1}, &ownByValue{now, 1}, &ownByPointer{now, 1}, ownOf[int]{now, 1}, &ownOf[*user]{now, &user{}},
		&ownByPointerOf[string]{now, "a"}, struct{ time.Time }{now}, struct{ ownByValue }{ownByValue{now, 1}}, struct{ *user }{&user{1}},
		&struct{ N big.Int }{one}, []big.Int{one}, map[string]*big.Int{"a": &one},
		&message{struct{ info *int }{new(1)}, "a", 3, []byte{1}}, &rule{Pattern: "a", compiled: regexp.MustCompile("a")},
		struct {
			cached  int     `json:"-"`
			Skipped partial `json:"-"`
		}{1, partial{sum: 1}},
		struct {
			time.Time
			Cached string `json:"-"`
		}{now, "a"},
		struct {
			user
			group `json:"group"`
		}{user{1}, group{2}},
	} {
		if _, err := MarshalOneWay(value); err != nil {
			t.Errorf("%T: %v", value, err)
		}
	}
}

// For all pairs of tags, at equal and at different depths, there is a loss exactly if encoding/json leaves a field out.
func TestLossAgreesWithJSONOnNames(t *testing.T) {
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
				if loss := Loss(v.Interface(), data); err != nil || isWhole != (loss == nil) {
					t.Errorf("%v gives %s, %v, and the loss %v", v.Type(), data, err, loss)
				}
			}
		}
	}
}
