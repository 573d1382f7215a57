package testkit

import (
	"flag"
	"strings"
	"testing"
)

// A size follows -long unless the command line gives it, before or after -long.
func TestSizeFlag(t *testing.T) {
	for args, want := range map[string]int{
		"":                  2,
		"-long":             100,
		"-long -long=false": 2,
		"-rounds 7":         7,
		"-long -rounds 7":   7,
		"-rounds 2 -long":   2,
	} {
		flags := flag.NewFlagSet("", flag.ContinueOnError)
		rounds := newForm(flags).sizeFlag("rounds", 2, 100, "")
		if err := flags.Parse(strings.Fields(args)); err != nil || *rounds != want {
			t.Errorf("%q: %d rounds, want %d (error: %v)", args, *rounds, want, err)
		}
	}
}

// Long tests and long sizes are used with -long, and only then.
func TestLongOnlyAndSize(t *testing.T) {
	defer func(old bool) { commandLine.long = old }(commandLine.long)
	for _, long := range []bool{false, true} {
		commandLine.long = long
		ran := false
		t.Run("", func(t *testing.T) {
			LongOnly(t, "tests the switch")
			ran = true
		})
		if size := Size(false, true); ran != long || size != long {
			t.Errorf("-long=%t: long test ran: %t, long size used: %t", long, ran, size)
		}
	}
}
