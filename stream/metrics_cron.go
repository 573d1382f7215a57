package stream

import (
	"maps"
	"slices"
	"strings"
)

// cron.Run has a named producer for each of its jobs. Dashboards show them one by one, but thousands of them would
// swamp a monitoring system.
const (
	cronProducerPrefix = "cron."
	maxCronSeries      = 100
	otherCronProducers = cronProducerPrefix + "*"
)

// foldCronProducers sums the producers of cron.Run beyond the first maxCronSeries. Metrics.Producers never loses a name,
// so a producer only ever moves into the sum, whose counters therefore do not fall.
func foldCronProducers(producers map[string]ProducerMetrics) map[string]ProducerMetrics {
	var names []string
	for name := range producers {
		if strings.HasPrefix(name, cronProducerPrefix) && name != otherCronProducers {
			names = append(names, name)
		}
	}
	if len(names) <= maxCronSeries {
		return producers
	}
	slices.Sort(names)
	folded := maps.Clone(producers)
	sum := folded[otherCronProducers]
	for _, name := range names[maxCronSeries:] {
		sum.add(folded[name])
		delete(folded, name)
	}
	folded[otherCronProducers] = sum
	return folded
}
