package usercode_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func unwindingAtDepth(depth int) bool {
	if depth == 0 {
		return usercode.Unwinding()
	}
	return unwindingAtDepth(depth - 1)
}

// Unwinding sees a panic and a runtime error from any depth, but not an ordinary return.
func TestUnwinding(t *testing.T) {
	var missing *int
	for name, c := range map[string]struct {
		end  func()
		want bool
	}{
		"return":      {func() {}, false},
		"panic":       {func() { panic("a bug") }, true},
		"nil pointer": {func() { *missing++ }, true},
	} {
		for _, depth := range []int{0, 500} {
			var got bool
			func() {
				defer func() { _ = recover() }()
				defer func() { got = unwindingAtDepth(depth) }()
				c.end()
			}()
			kit.Eq(t, name, got, c.want)
		}
	}
}
