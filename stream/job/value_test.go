package job

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

type item struct {
	Name string
	Note string `json:",omitzero"`
}

type order struct {
	Items []item
	Point [2]int
	Extra any `json:",omitzero"`
}

// lenient takes any value.
type lenient struct{ Text string }

func (l *lenient) UnmarshalJSON(data []byte) error {
	l.Text = string(data)
	return nil
}

// fits says whether data fits T as a step, and as a result.
func fits[T any](data string) [2]bool {
	_, stepErr := decode[T]([]byte(data), sameCode)
	_, resultErr := decodeOrNone[T]([]byte(data))
	return [2]bool{!errors.Is(stepErr, ErrWrongType), !errors.Is(resultErr, ErrWrongType)}
}

func TestStoredValuesMustFitTheirType(t *testing.T) {
	both, onlyResult, neither := [2]bool{true, true}, [2]bool{false, true}, [2]bool{}
	for name, c := range map[string][2][2]bool{
		"the same type":        {fits[item](`{"Name":"a","Note":"b"}`), both},
		"another order":        {fits[item](`{"Note":"b", "Name":"a"}`), both},
		"a new optional field": {fits[item](`{"Name":"a"}`), both},
		"an omitted zero":      {fits[item](`{"Name":"a","Note":""}`), both},
		"a large number":       {fits[order](`{"Items":null,"Point":[1,2],"Extra":9007199254740993}`), both},
		"its own decoder":      {fits[lenient](`{"Old":1}`), both},
		"raw":                  {fits[json.RawMessage](`[1, {}]`), both},
		"null for a pointer":   {fits[*item](`null`), both},
		"a new field":          {fits[item](`{}`), both},
		"a new nested field":   {fits[order](`{"Items":[{}],"Point":[1,2]}`), both},
		"another case":         {fits[item](`{"name":"a"}`), both},
		"lost zeros":           {fits[item](`{"Name":"a","N":0,"B":false,"S":"","P":null,"L":[],"O":{"N":0},"T":"0001-01-01T00:00:00Z"}`), both},
		"a lost nested zero":   {fits[order](`{"Items":[{"Name":"a","Size":0}],"Point":[0,0]}`), both},
		"a lost verdict":       {fits[item](`{"Name":"a","Rejected":true}`), neither},
		"a lost list of zeros": {fits[item](`{"Name":"a","Votes":[0]}`), neither},
		"a null field":         {fits[item](`{"Name":null}`), onlyResult},
		"no interest":          {fits[struct{}](`{"Name":"a"}`), onlyResult},
		"nothing for a slice":  {fits[[]int](``), onlyResult},
		"nothing for a time":   {fits[time.Time](``), neither},
		"another struct":       {fits[item](`{"Cents":1}`), neither},
		"a lost nested field":  {fits[order](`{"Items":[{"Name":"a","Size":1}],"Point":[1,2]}`), neither},
		"a longer array":       {fits[order](`{"Items":null,"Point":[1,2,3]}`), neither},
		"null for a struct":    {fits[item](`null`), neither},
		"text for a number":    {fits[int](`"1"`), neither},
		"trailing text":        {fits[int](`1 2`), neither},
	} {
		kit.Eq(t, name, c[0], c[1])
	}
}

func TestEarliestSuspensionCounts(t *testing.T) {
	early := time.Unix(100, 0)
	var a attempt
	for _, until := range []time.Time{{}, early.Add(time.Hour), early, {}, early.Add(time.Hour)} {
		_ = a.suspend(until)
	}
	kit.Eq(t, "decision", a.decision().Error(), stream.Suspend(early).Error())
}

// Any bytes give ErrWrongType, or a value that can be saved as a step and read again.
func FuzzDecode(f *testing.F) {
	for _, seed := range []string{
		`{"Items":[{"Name":"a"}],"Point":[1,2],"Extra":{"a":[1e400]}}`, `null`, `{"point":[1],"Point":[1,2]}`, ``,
		`{"until":"2030-01-01T00:00:00Z","outcome":"signal","children":3}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if note, err := decodeWaitNote(data); err == nil && (note.Children < 0 || note.Children > stream.MaxJobChildren) {
			t.Fatalf("%d children", note.Children)
		}
		_, stepErr := decode[order](data, sameCode)
		value, err := decodeOrNone[order](data)
		if err != nil {
			kit.Eq(t, fmt.Sprint(err), errors.Is(err, ErrWrongType) && errors.Is(stepErr, ErrWrongType), true)
			return
		}
		kit.Must(decode[order](kit.Must(encode(&value))(t), sameCode))(t)
	})
}

// A child that cannot be read is not one that is unknown, which would count as removed.
func TestErrorInReadingAChildIsNoOutcome(t *testing.T) {
	c := call{attempt: &attempt{past: past{source: new(unreadableChildren)}}}
	_, _, err := c.readChildren(1)
	kit.Is(t, err, stream.ErrStorage)
}

type unreadableChildren struct{ jobCopy }

func (*unreadableChildren) Children([]string) ([]stream.ChildJob, error) {
	return nil, stream.ErrStorage
}
