package main

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A row does not wait for slow ones after it.
func TestSlowTablePrintsAsItGoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got strings.Builder
		table := newOutput(&got, io.Discard, nil).table("A", "B")
		want := "A  B\n"
		for range 2 {
			kit.Check(t, table.row(nil, 1, 2))
			kit.Advance(time.Second)
			want += "1  2\n"
			kit.Eq(t, "output", got.String(), want)
		}
	})
}
