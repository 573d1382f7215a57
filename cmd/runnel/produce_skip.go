package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// This file lets produce continue after a failure, without the lines that it has stored.

// lineRange has the numbers of two lines, and includes both.
type lineRange struct{ first, last int }

// lineSet is the value of --skip-lines. Its ranges are sorted, and no two touch.
type lineSet []lineRange

// Set adds a list such as 1-900,912.
func (s *lineSet) Set(list string) error {
	ranges := slices.Clone(*s)
	for part := range strings.SplitSeq(list, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, firstErr := strconv.Atoi(from)
		last, lastErr := strconv.Atoi(to)
		if firstErr != nil || lastErr != nil || first < 1 || last < first {
			return errors.New("want numbers of lines, like 1-900,912")
		}
		ranges = append(ranges, lineRange{first, last})
	}
	*s = newLineSet(ranges)
	return nil
}

// newLineSet sorts ranges in place, and joins those that touch.
func newLineSet(ranges []lineRange) (s lineSet) {
	slices.SortFunc(ranges, func(a, b lineRange) int { return cmp.Compare(a.first, b.first) })
	for _, r := range ranges {
		if n := len(s); n > 0 && r.first-1 <= s[n-1].last {
			s[n-1].last = max(s[n-1].last, r.last)
		} else {
			s = append(s, r)
		}
	}
	return s
}

func (s lineSet) has(line int) bool {
	i, _ := slices.BinarySearchFunc(s, line, func(r lineRange, line int) int { return cmp.Compare(r.last, line) })
	return i < len(s) && s[i].first <= line
}

func (s lineSet) String() string {
	parts := make([]string, len(s))
	for i, r := range s {
		parts[i] = strconv.Itoa(r.first)
		if r.last > r.first {
			parts[i] += "-" + strconv.Itoa(r.last)
		}
	}
	return strings.Join(parts, ",")
}

// withWayOn adds to the error of a request how to produce the rest of the input. It adds nothing if the input must be corrected, or if no
// line has been stored.
func (p *consoleProducer) withWayOn(err error, done ops.Produced) error {
	mayPass := stream.IsRetriable(err) || errors.Is(err, stream.ErrOutcomeUnknown) || len(done.Later) > 0
	hasStored := p.produced > 0 || len(p.skipped) > 0
	if !mayPass || !hasStored {
		return err
	}
	stored := slices.Clone(p.skipped)
	if before := p.lines[done.Prefix] - 1; before > 0 {
		stored = append(stored, lineRange{1, before})
	}
	for _, i := range done.Later {
		stored = append(stored, lineRange{p.lines[i], p.lines[i]})
	}
	return fmt.Errorf("%w; to continue, give the same input with --skip-lines %s", err, newLineSet(stored))
}
