package workload

import (
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// refuseNearKey returns an error if an unknown key resembles a setting, since the run would lack what the user has meant. The
// OpenMessaging Benchmark skips all unknown keys.
func refuseNearKey(key string) error {
	typed := plainName(key)
	for _, isNear := range []func(a, b string) bool{strings.EqualFold, isMisspelt, sharesItsStart} {
		for _, s := range Settings {
			if isNear(typed, plainName(s.Key)) || isNear(typed, plainName(s.Flag)) {
				return fmt.Errorf("unknown key %q; use %s", kafka.Shorten(key, 60), s.Key)
			}
		}
	}
	return nil
}

var separators = strings.NewReplacer("-", "", "_", "", ".", "", " ", "")

func plainName(name string) string { return strings.ToLower(separators.Replace(name)) }

// isMisspelt allows one slip, or two in a long name. The first letter must be right, so that "date" is not taken for "rate".
func isMisspelt(typed, name string) bool {
	const long = 10
	slips := 1
	if len(name) >= long {
		slips = 2
	}
	return strings.HasPrefix(typed, name[:1]) && isWithin(slips, typed, name)
}

// isWithin reports whether so many slips turn a into b. A slip adds, drops or replaces a letter, or swaps two.
func isWithin(slips int, a, b string) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	if a == "" || b == "" || slips == 0 {
		return len(a)+len(b) <= slips
	}
	slips--
	isSwapped := len(a) > 1 && len(b) > 1 && a[0] == b[1] && a[1] == b[0]
	return isWithin(slips, a[1:], b) || isWithin(slips, a, b[1:]) || isWithin(slips, a[1:], b[1:]) ||
		(isSwapped && isWithin(slips, a[2:], b[2:]))
}

// sharesItsStart reports whether one name is the other with a further word, as testDurationMinutes is testDuration.
func sharesItsStart(a, b string) bool {
	const least = 10
	return min(len(a), len(b)) >= least && (strings.HasPrefix(a, b) || strings.HasPrefix(b, a))
}
