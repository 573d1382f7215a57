// Package testkit holds what the tests of all packages share. It imports nothing of the module.
//
// Tests have two forms. The short form is the default:
//
//	go test ./...
//
// It takes under a minute on two cores and is the same for root and an ordinary user. It needs no mounts, no tools
// but Go, no network, and no particular kernel or file system. It asserts nothing about real time, except that a call
// that takes a minute counts as a hang. The long form has more rounds, and adds the tests that need any of these:
//
//	go test -timeout 0 ./... -long
//
// Every package with tests imports testkit, so every test binary accepts -long. internal/lint checks that.
package testkit

import (
	"flag"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
)

var commandLine = newForm(flag.CommandLine)

// Long reports whether the tests run with -long. It panics if the flags are not parsed yet.
func Long() bool {
	if !flag.Parsed() {
		panic("testkit: Long called before flag.Parse")
	}
	return commandLine.long
}

// LongOnly skips the test unless it runs with -long. The reason says what the test needs, such as "needs root".
func LongOnly(t testing.TB, reason string) {
	t.Helper()
	if !Long() {
		t.Skipf("runs only with -long: %s", reason)
	}
}

// Slow skips a test that only takes too long for the short form. It runs with -long, and with the race detector.
func Slow(t testing.TB) {
	t.Helper()
	info, ok := debug.ReadBuildInfo()
	if !ok || !slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		LongOnly(t, "slow")
	}
}

// Size returns long if the tests run with -long, and short otherwise.
func Size[T any](short, long T) T {
	if Long() {
		return long
	}
	return short
}

// SizeFlag defines an integer flag whose default is short, or long with -long. A value on the command line
// overrides both. Call it in the initializer of a package-level variable.
func SizeFlag(name string, short, long int, usage string) *int {
	return commandLine.sizeFlag(name, short, long, usage)
}

// form is the value of the flag -long, with the flags whose defaults depend on it.
type form struct {
	flags *flag.FlagSet
	long  bool
	sizes []size
}

type size struct {
	name        string
	short, long int
	value       *int
}

func newForm(flags *flag.FlagSet) *form {
	f := &form{flags: flags}
	flags.BoolFunc("long", "run the long form of the tests, and those that need root or a quiet machine", f.set)
	return f
}

func (f *form) sizeFlag(name string, short, long int, usage string) *int {
	value := f.flags.Int(name, short, usage+"; with -long: "+strconv.Itoa(long))
	f.sizes = append(f.sizes, size{name, short, long, value})
	return value
}

// set parses -long. It leaves sizes alone that were given before it; those given after it overwrite its values.
func (f *form) set(text string) (err error) {
	if f.long, err = strconv.ParseBool(text); err != nil {
		return err
	}
	given := map[string]bool{}
	f.flags.Visit(func(fl *flag.Flag) { given[fl.Name] = true })
	for _, s := range f.sizes {
		switch {
		case given[s.name]:
		case f.long:
			*s.value = s.long
		default:
			*s.value = s.short
		}
	}
	return nil
}
