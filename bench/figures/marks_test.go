package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const page = "before\n<!-- figures: a -->\nold\n<!-- end -->\nbetween\n<!-- figures: b -->\n<!-- end -->\nafter\n"

func TestOnlyMarkedTextChanges(t *testing.T) {
	got := kit.Must(replaceTables([]string{page}, map[string]string{"a": "$1\n", "b": "B\n"}))(t)
	want := "before\n<!-- figures: a -->\n\n$1\n\n<!-- end -->\nbetween\n<!-- figures: b -->\n\nB\n\n<!-- end -->\nafter\n"
	kit.Eq(t, "pages", got, []string{want})
}

func TestMarksAndTablesMustMatch(t *testing.T) {
	for want, texts := range map[string][]string{
		`"b" is marked 0 times`: {strings.Replace(page, "<!-- end -->", "", 1)},
		`"a" is marked 2 times`: {page, page},
		`for the mark "c"`:      {page, "<!-- figures: c -->\n<!-- end -->"},
	} {
		_, err := replaceTables(texts, map[string]string{"a": "A\n", "b": "B\n"})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// A run that measures only some tables writes the others back as they are.
func TestTablesAreReadBack(t *testing.T) {
	tables := map[string]string{"a": "A\n\nmore\n", "b": "B\n"}
	kit.Eq(t, "tables", tablesIn(kit.Must(replaceTables([]string{page}, tables))(t)), tables)
}
