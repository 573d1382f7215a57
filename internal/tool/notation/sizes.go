package notation

import (
	"errors"
	"math"
	"regexp"
	"strings"

	"github.com/dustin/go-humanize"
)

var (
	sizeParts = regexp.MustCompile(`^(\d*\.?\d+) ?([A-Za-z]*)$`)
	// unclearUnit matches bits, such as Mb, and an m, which may be minutes.
	unclearUnit = regexp.MustCompile(`^([A-Z]i?b|m)$`)
)

// ParseSize returns the bytes of a size like 500, 64KiB or 1.5GB. It refuses a text that has another likely meaning, such as 1,5GB, 1.000
// or 100Mb.
func ParseSize(s string) (int64, error) {
	invalid := errors.New("want a size in bytes like 500, 64KiB or 1.5GB")
	m := sizeParts.FindStringSubmatch(s)
	if m == nil {
		return 0, invalid
	}
	number, unit := m[1], m[2]
	isPartOfAByte := strings.Contains(number, ".") && (unit == "" || strings.EqualFold(unit, "B"))
	bytes, err := humanize.ParseBytes(s)
	isRoundedAway := bytes == 0 && strings.Trim(number, "0.") != ""
	if err != nil || bytes > math.MaxInt64 || isPartOfAByte || isRoundedAway || unclearUnit.MatchString(unit) {
		return 0, invalid
	}
	return int64(bytes), nil
}
