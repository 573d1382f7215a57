package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// numberFlag adds a flag for a decimal number of at least least. *p stays nil unless it is given.
func numberFlag[T int32 | int64](c *cobra.Command, p **T, name string, least T, usage string) {
	c.Flags().Func(name, usage, func(s string) error {
		n, err := parseNumber(s, least)
		*p = &n
		return err
	})
}

func parseNumber[T int32 | int64](s string, least T) (T, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	switch {
	case errors.Is(err, strconv.ErrRange), int64(T(n)) != n:
		return 0, errors.New("the number is too large")
	case err != nil:
		return 0, errors.New("want a whole number")
	case T(n) < least:
		return 0, fmt.Errorf("want at least %d", least)
	}
	return T(n), nil
}

// readDecimals makes the integer flags of a command, and of those below it, read decimal numbers. pflag would read 010 as 8.
func readDecimals(c *cobra.Command) {
	wrap := func(flag *pflag.Flag) {
		if _, isWrapped := flag.Value.(decimal); !isWrapped && slices.Contains([]string{"int", "int32", "int64"}, flag.Value.Type()) {
			flag.Value = decimal{flag.Value}
		}
	}
	c.Flags().VisitAll(wrap)
	c.PersistentFlags().VisitAll(wrap)
	for _, sub := range c.Commands() {
		readDecimals(sub)
	}
}

type decimal struct{ pflag.Value }

func (d decimal) Set(s string) error {
	n, err := parseNumber(s, int64(math.MinInt64))
	if err != nil {
		return err
	}
	return d.Value.Set(strconv.FormatInt(n, 10))
}

// durationFlag adds a flag for a duration above 0.
func durationFlag(c *cobra.Command, p *time.Duration, name, usage string) {
	c.Flags().Func(name, usage, func(s string) error {
		ms, err := notation.ParseDuration(s)
		if err == nil && (ms <= 0 || ms > maxDelay.Milliseconds()) {
			return errors.New("want at least 1ms, and at most 100 years")
		}
		*p = time.Duration(ms) * time.Millisecond
		return err
	})
}

// parsePastTime returns the ms since 1970 of a time, or of a duration before now.
func (a *app) parsePastTime(s string) (int64, error) {
	if ms, err := notation.ParseDuration(s); err == nil {
		return max(0, a.now().UnixMilli()-ms), nil
	}
	ms, err := notation.ParseTime(s)
	if err != nil {
		return 0, fmt.Errorf("%w, or a duration like 15m", err)
	}
	return ms, nil
}

var (
	errGivenTwice = errors.New("the flag is given twice")
	errEmptyFlag  = errors.New("it is empty")
)

// nameFlag adds a flag that must not be empty, so that an unset shell variable does not select everything.
func nameFlag[T ~string](c *cobra.Command, p *T, name, usage string) {
	c.Flags().Func(name, usage, func(s string) error {
		if *p != "" {
			return errGivenTwice
		}
		*p = T(s)
		if s == "" {
			return errEmptyFlag
		}
		return nil
	})
}

// namesFlag is nameFlag for names that are separated by commas. It may be repeated.
func namesFlag(c *cobra.Command, p *[]string, name, usage string) {
	c.Flags().Func(name, usage, func(s string) error {
		if *p = append(*p, strings.Split(s, ",")...); slices.Contains(*p, "") {
			return errors.New("a name is empty")
		}
		return nil
	})
}

// choiceFlag adds a flag that takes one of the keys of choices.
func choiceFlag[T any](c *cobra.Command, p *T, name string, choices map[string]T, usage string) {
	names := slices.Sorted(maps.Keys(choices))
	c.Flags().Func(name, usage, func(s string) error {
		var ok bool
		if *p, ok = choices[strings.ToLower(s)]; !ok {
			return fmt.Errorf("want one of %s", strings.Join(names, ", "))
		}
		return nil
	})
	_ = c.RegisterFlagCompletionFunc(name, cobra.FixedCompletions(names, cobra.ShellCompDirectiveNoFileComp))
}

// isolationFlag adds --isolation-level, and sets its default. verb says what read_uncommitted does with further records.
func isolationFlag(c *cobra.Command, committed *bool, verb string) {
	*committed = true
	choiceFlag(c, committed, "isolation-level", map[string]bool{"read_uncommitted": false, "read_committed": true},
		"the `level`: read_committed (default), or read_uncommitted to "+verb+" aborted and open transactions")
}

// dryRunFlag adds --dry-run to a command that changes something unless it is given.
func dryRunFlag(c *cobra.Command, dryRun *bool) {
	c.Flags().BoolVar(dryRun, "dry-run", false, "only say what the change would destroy")
}

// propertyFlag adds --property and its synonym, as in Kafka's console tools. A property a.b sets the flag --a-b.
func propertyFlag(c *cobra.Command, synonym string, properties ...string) {
	c.Flags().Func("property", "Kafka's spelling of a flag, as `name=value`: "+properties[0]+"=true", func(s string) error {
		name, value, ok := strings.Cut(s, "=")
		if !ok || !slices.Contains(properties, name) {
			return fmt.Errorf("want name=value with one of %s", strings.Join(properties, ", "))
		}
		return c.Flags().Set(strings.ReplaceAll(name, ".", "-"), value)
	})
	c.Flags().AddFlag(&pflag.Flag{Name: synonym, Value: c.Flag("property").Value, Hidden: true})
}
