package exactjson

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
)

type writesItself struct{ Cents int }

func (writesItself) MarshalJSON() ([]byte, error) { return []byte("{}"), nil }

func TestCheckRenamed(t *testing.T) {
	type item struct{ Cents int }
	type Base struct{ ID int }
	type order struct {
		*Base
		Name   string
		Note   string          `json:",omitempty"`
		At     time.Time       `json:",omitzero"`
		Items  []*item         `json:",omitempty"`
		ByName map[string]item `json:",omitempty"`
		Own    *writesItself   `json:",omitempty"`
	}
	for data, want := range map[string]string{
		`{"Title":"a"}`: `"Title" is stored and "Name" is not`,
		`{"Name":"","Items":[null,{"Amount":1}]}`:         `"Amount" is stored and "Cents" is not`,
		`{"Name":"","ByName":{"a":{"Amount":{"Sum":1}}}}`: `"Amount" is stored and "Cents" is not`,

		`{"name":"a","Dropped":1}`:                      "",
		`{"Title":"","Sum":{"Cents":0}}`:                "",
		`{}`:                                            "",
		`{"Name":"a","Dropped":1,"Items":[{}]}`:         "",
		`{"Items":[{"Cents":1,"Dropped":1}]}`:           "",
		`{"Name":"a","Own":{"Amount":1},"At":"a time"}`: "",
	} {
		err := CheckRenamed([]byte(data), reflect.TypeFor[order]())
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", data, err, want)
		}
	}
}
