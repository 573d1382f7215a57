package identity

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
)

func TestGoesByToken(t *testing.T) {
	const token = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
	header := func(key, value string) []kafka.Header { return []kafka.Header{{Key: key, Value: []byte(value)}} }
	for name, c := range map[string]struct {
		id, key, value string
		headers        []kafka.Header
		want           bool
	}{
		"token":                       {id: "order-7", value: `"` + token + `"`, want: true},
		"token in a header":           {id: "order-7", headers: header("token", token), want: true},
		"no id":                       {value: token, want: true},
		"id inside the token":         {id: "7", value: `"` + token + `"`, want: true},
		"id in the kind":              {id: "fund", value: token, headers: header(kafka.HeaderKind, "refund"), want: true},
		"no token":                    {id: "order-7", value: `{"order":7}`},
		"token of an outbox row":      {id: "order-7", headers: header(kafka.HeaderOutbox, token)},
		"token and id":                {id: "order-7", value: token + " order-7"},
		"id touches the token":        {id: "order-7", value: "order-7" + token},
		"id as the key":               {id: "order-7", key: "order-7", value: token},
		"id looks like a token":       {id: token, value: token},
		"id in longer numbers":        {id: "17", value: token + ` 1700 2017 1017 17.50`, want: true},
		"id after such a number":      {id: "17", value: token + ` 1700 {"order":17}`},
		"id with leading zeros":       {id: "17", value: token + ` order-0017.`},
		"id escaped":                  {id: `<"7">`, value: token + ` "<\"7\">"`},
		"id escaped, but not as HTML": {id: "a&b\t", value: token + ` "a&b\t"`},
		"id escaped as HTML":          {id: "a&b", value: token + ` "a\u0026b"`},
	} {
		if got := GoesByToken([]byte(c.key), []byte(c.value), c.headers, []string{c.id}); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
