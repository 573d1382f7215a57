package workload

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// A value reads and shows one field of a workload. Set accepts what String returns.
type value interface {
	Set(string) error
	String() string
}

type text struct{ field *string }

func (v text) String() string { return *v.field }

func (v text) Set(s string) error {
	const longest = 1024
	if len(s) > longest {
		return fmt.Errorf("want at most %d bytes", longest)
	}
	*v.field = s
	return nil
}

type count struct {
	field       *int
	least, most int
}

func (v count) String() string { return strconv.Itoa(*v.field) }

func (v count) Set(s string) (err error) {
	*v.field, err = strconv.Atoi(s)
	if err != nil || *v.field < v.least || *v.field > v.most {
		return fmt.Errorf("want a whole number from %d to %d", v.least, v.most)
	}
	return nil
}

type fraction struct {
	field *float64
	most  float64
}

func (v fraction) String() string { return strconv.FormatFloat(*v.field, 'f', -1, 64) }

func (v fraction) Set(s string) (err error) {
	*v.field, err = strconv.ParseFloat(s, 64)
	if err != nil || !(*v.field >= 0 && *v.field <= v.most) {
		return fmt.Errorf("want a number from 0 to %.0f", v.most)
	}
	return nil
}

type rate struct{ field *float64 }

func (v rate) String() string { return fraction{field: v.field}.String() }

func (v rate) Set(s string) error {
	if s == "-1" { // as in Kafka's tool
		s = "0"
	}
	for suffix, exponent := range map[string]string{"k": "e3", "K": "e3", "M": "e6"} {
		if number, ok := strings.CutSuffix(s, suffix); ok {
			s = number + exponent
		}
	}
	if err := (fraction{v.field, 1e9}).Set(s); err != nil || (*v.field > 0 && *v.field < 0.01) {
		return errors.New("want 0, or from 0.01 to 1000M records a second, such as 500 or 20k")
	}
	return nil
}

type size struct {
	field *int64
	most  int64
}

func (v size) String() string {
	for i, unit := range []string{"GiB", "MiB", "KiB"} {
		if bytes := int64(1) << (30 - 10*i); *v.field > 0 && *v.field%bytes == 0 {
			return fmt.Sprint(*v.field/bytes, unit)
		}
	}
	return strconv.FormatInt(*v.field, 10)
}

func (v size) Set(s string) error {
	n, err := notation.ParseSize(s)
	if err != nil || n > v.most {
		return fmt.Errorf("want a size such as 500 or 64KiB, up to %s", humanize.IBytes(uint64(v.most)))
	}
	*v.field = n
	return nil
}

type span struct {
	field       *time.Duration
	least, most time.Duration
}

func (v span) String() string { return v.field.String() }

func (v span) Set(s string) (err error) {
	*v.field, err = time.ParseDuration(s)
	if err != nil || *v.field < v.least || *v.field > v.most {
		return fmt.Errorf("want a duration with its unit, from %v to %v", v.least, v.most)
	}
	return nil
}

type duration struct{ workload *Workload }

func (v duration) String() string { return v.workload.Duration.String() }

func (v duration) Set(s string) error {
	v.workload.hasDuration = true
	return span{&v.workload.Duration, 100 * time.Millisecond, 30 * day}.Set(s)
}

type warmup struct{ workload *Workload }

func (v warmup) String() string { return v.workload.Warmup().String() }

func (v warmup) Set(s string) error {
	v.workload.warmup = new(time.Duration) // copies of the workload keep the old one
	return span{v.workload.warmup, 0, day}.Set(s)
}

type goal struct{ field *Goal }

func (v goal) String() string {
	if !v.field.IsSet() {
		return "none"
	}
	return fmt.Sprintf("%s=%v", v.field.Percentile(), v.field.Limit)
}

func (v goal) Set(s string) error {
	*v.field = Goal{}
	if s == "none" {
		return nil
	}
	name, limit, _ := strings.Cut(s, "=")
	digits, isPercentile := strings.CutPrefix(name, "p")
	percent, err := strconv.ParseFloat(digits, 64)
	perMille := math.Round(percent * 10)
	isKnown := isPercentile && err == nil && percent >= 1 && percent <= 100 && perMille/10 == percent
	if !isKnown || (span{&v.field.Limit, time.Microsecond, day}).Set(limit) != nil {
		return errors.New("want a percentile with up to one decimal and a duration, such as p99=10ms")
	}
	v.field.PerMille = int64(perMille)
	return nil
}

// named lists the names of some values. The first name of a value is the one that is shown.
type named[T comparable] []struct {
	name  string
	value T
}

type choice[T comparable] struct {
	field   *T
	choices named[T]
}

func choose[T comparable](field *T, choices named[T]) value { return choice[T]{field, choices} }

func truth(field *bool) value { return choose(field, named[bool]{{"false", false}, {"true", true}}) }

func (v choice[T]) String() string {
	for _, c := range v.choices {
		if c.value == *v.field {
			return c.name
		}
	}
	return ""
}

func (v choice[T]) Set(s string) error {
	var names []string
	for _, c := range v.choices {
		if strings.EqualFold(c.name, s) {
			*v.field = c.value
			return nil
		}
		names = append(names, c.name)
	}
	return fmt.Errorf("want one of %s", strings.Join(names, ", "))
}
