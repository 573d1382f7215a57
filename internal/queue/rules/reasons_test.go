package rules

import (
	"fmt"
	"testing"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A kind is never empty, which as a filter would select all jobs. It stays text, and ignores ids.
func FuzzKindOf(f *testing.F) {
	for _, seed := range []string{"", " ", "17", "dial tcp 10.0.0.1:80: timeout after 1.5s", `no "bob"`, "ü1 \xff'"} {
		f.Add(seed, uint64(4711))
	}
	f.Fuzz(func(t *testing.T, reason string, id uint64) {
		kind := KindOf(reason)
		if kind == "" || utf8.ValidString(reason) && !utf8.ValidString(kind) {
			t.Fatalf("the kind of %q is %q", reason, kind)
		}
		kit.Eq(t, "kind with another id", KindOf(fmt.Sprint("job id-", id, " ", reason)), KindOf("job id-1 "+reason))
	})
}
