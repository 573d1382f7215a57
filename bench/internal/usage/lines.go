package usage

import (
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/catalog"
)

// VerifyLines is Results.Verify for the output of another program. Each line has one of these forms:
//
//	id ID
//	total CUSTOMER COUNT AMOUNT
//	minute CUSTOMER START COUNT AMOUNT
func VerifyLines(row catalog.Row, lines string) error {
	var results Results
	for line := range strings.Lines(lines) {
		var key string
		var start int64
		var sum Sum
		var err error
		switch kind, fields, _ := strings.Cut(line, " "); kind {
		case "id":
			results.AddID(strings.TrimSpace(fields))
		case "total":
			_, err = fmt.Sscan(fields, &key, &sum.Count, &sum.Amount)
			results.AddTotal(key, sum)
		default:
			_, err = fmt.Sscan(fields, &key, &start, &sum.Count, &sum.Amount)
			results.AddMinute(key, start, sum)
		}
		if err != nil {
			return fmt.Errorf("the line %q: %w", line, err)
		}
	}
	return results.Verify(row)
}
