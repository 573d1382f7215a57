package exactjson

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The names are stored, so their form must stay.
func TestNamesOf(t *testing.T) {
	type order struct {
		user
		Total   int `json:"total,omitempty"`
		Skipped int `json:"-"`
		hidden  int
		At      time.Time
		From    netip.Addr
		Rule    rule
		Lines   map[string][]*partial
		Tree    tree
	}
	const want = "At,ByName.ByName,ByName.Children,Children.ByName,Children.Children,From,ID,Lines,Lines.Count,Rule,Tree,Tree.ByName," +
		"Tree.Children,total"
	if got := NamesOf(reflect.TypeOf([]order{{hidden: 1}})); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCheckRename(t *testing.T) {
	const passes = "<nil>"
	for _, c := range []struct {
		stored, now Names
		want        string
	}{
		{"ID,Total", "ID,Sum", `drops the field "Total" and adds "Sum"`},
		{"Lines,Lines.N", "Lines,Lines.Count", `drops the field "Lines.N" and adds "Lines.Count"`},
		{"a,b,c,d,e,f,g", "h", `drops the field "a", "b", "c", "d", "e", 2 more and adds "h"`},
		{"ID,Total", "ID", passes},
		{"ID", "ID,Sum", passes},
		{"ID,Total", "id,total", passes},
		{"", "ID", passes},
		{"ID", "", passes},
	} {
		if got := fmt.Sprint(c.now.CheckRename(c.stored)); got != c.want {
			t.Errorf("%q after %q: got %s, want %s", c.now, c.stored, got, c.want)
		}
	}
}

// The tag embed moves no name, so to drop it is a rename, and to write it in place of Go's embedding is none.
func TestNamesBelowTheTagEmbed(t *testing.T) {
	type tagged struct {
		User user               `json:",embed"`
		Rest map[string]partial `json:",embed"`
	}
	kit.Eq(t, "names", NamesOf(reflect.TypeFor[tagged]()), "Count,ID")
	kit.Eq(t, "nested", CheckRenamed([]byte(`{"ID":1}`), reflect.TypeFor[struct{ User user }]()) != nil, true)
	kit.Check(t, CheckRenamed([]byte(`{"Other":{"Count":1}}`), reflect.TypeFor[tagged]()))
	type flat struct {
		User user `json:",embed"`
	}
	kit.Check(t, CheckRenamed([]byte(`{"ID":1,"Dropped":1}`), reflect.TypeFor[flat]()))
	kit.Eq(t, "flattened", CheckRenamed([]byte(`{"User":{"ID":1}}`), reflect.TypeFor[flat]()) != nil, true)
}
