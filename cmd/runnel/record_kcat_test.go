package main

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// kcatString writes bytes as kcat 1.7.1 does.
func kcatString(b []byte) string {
	if b == nil {
		return "null"
	}
	var text []byte
	for _, c := range b {
		switch i := strings.IndexByte("\b\t\n\f\r\"\\", c); {
		case i >= 0:
			text = append(text, '\\', `btnfr"\`[i])
		case c < ' ':
			text = fmt.Appendf(text, `\u%04X`, c)
		default:
			text = append(text, c)
		}
	}
	return `"` + string(text) + `"`
}

// Any record comes out of kcat's line exactly as it went in.
func FuzzKcatRecord(f *testing.F) {
	var everyByte []byte
	for c := range 256 {
		everyByte = append(everyByte, byte(c))
	}
	for i, s := range []string{"", "null", string(everyByte), "😊\u2028\ufffd\n", "\xff\\/\\u0041", "\xed\xa0\x80\"", `{"base64":""}`, "value"} {
		f.Add(s, s, int64(1)<<(8*i)-2, i == 1)
	}
	f.Fuzz(func(t *testing.T, key, value string, ms int64, isNull bool) {
		want := ops.Record{Partition: 3, Timestamp: max(ms, -1)}
		if !isNull {
			want.Key = []byte(key)
			want.Value = []byte(value)
		}
		header := ops.Header{Key: []byte(key), Value: want.Value}
		want.Headers = []ops.Header{header, header}
		for _, form := range []string{"[%[1]s,%[2]s,%[1]s,%[2]s]", "{%[1]s:%[2]s,%[1]s:%[2]s}"} {
			headers := fmt.Sprintf(form, kcatString(header.Key), kcatString(header.Value))
			line := fmt.Sprintf(`{"topic":"t","partition":3,"offset":7,"tstype":"create","ts":%d,"broker":1,"headers":%s,"key":%s,"payload":%s}`,
				want.Timestamp, headers, kcatString(want.Key), kcatString(want.Value))
			if got := readInput(jsonInput, line+"\n"); !reflect.DeepEqual(got, []inputRecord{{want, 1, nil}}) {
				t.Errorf("%q: got %#v, want %#v", line, got, want)
			}
		}
	})
}
