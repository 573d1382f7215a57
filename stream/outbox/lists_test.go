package outbox

import (
	"reflect"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const sampleList = `{"session":7,"list":2,"ids":[41],"tokens":["ABCDEFGHIJKLMNOPQRSTUVWXYZ"]}`

func TestParseListRefusesWhatNoRelayWrites(t *testing.T) {
	kit.Must(parseList([]byte(sampleList)))(t)
	for _, change := range [][2]string{{":7", ":0"}, {":2", ":0"}, {"[41]", "[41,42]"}, {"XYZ", "X,Z"}, {"}", ""}} {
		value := strings.Replace(sampleList, change[0], change[1], 1)
		if _, err := parseList([]byte(value)); err == nil {
			t.Errorf("%s is taken for a list", value)
		}
	}
}

// A list that parses can be stored again, and its tokens cannot break out of the arrays of tables.mark.
func FuzzParseList(f *testing.F) {
	f.Add([]byte(sampleList))
	f.Fuzz(func(t *testing.T, value []byte) {
		l, err := parseList(value)
		if err != nil {
			return
		}
		if strings.ContainsAny(strings.Join(l.Tokens, ""), `,"\`) {
			t.Fatalf("tokens %q", l.Tokens)
		}
		if again := kit.Must(parseList(l.record("box").Value))(t); !reflect.DeepEqual(again, l) {
			t.Fatalf("%+v became %+v", l, again)
		}
	})
}
