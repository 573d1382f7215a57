package stream

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
)

// WritePrometheus writes the snapshot in Prometheus's text format, version 0.0.4. Package stream/prom has the
// same metrics for a program that uses Prometheus's client library.
//
// Names begin with runnel_, and times are in seconds. A figure that a cluster's client does not know has no sample, although its field is
// 0 or has an earlier value. The values of labels are valid UTF-8, and differ if the names of groups, queues or producers do. A name that
// is not UTF-8, or has control characters other than line feeds, appears as a quoted Go string.
func (m Metrics) WritePrometheus(w io.Writer) error {
	out := bufio.NewWriter(w)
	for _, f := range hidden.Of(&m).Families(m) {
		if len(f.Samples) > 0 {
			fmt.Fprintf(out, "# HELP %s %s\n# TYPE %s %s\n", f.Name, f.Help, f.Name, f.Kind)
		}
		for _, s := range f.Samples {
			labels := make([]string, len(f.Labels))
			for i, name := range f.Labels {
				labels[i] = formatLabel(name, s.Labels[i])
			}
			if f.Kind == backend.MetricHistogram {
				writeHistogram(out, f.Name, labels, s.Histogram)
			} else {
				writeSample(out, f.Name, labels, s.Value)
			}
		}
	}
	return out.Flush()
}

func writeHistogram(w io.Writer, name string, labels []string, h *Histogram) {
	writeBucket := func(bound string, count int64) {
		writeSample(w, name+"_bucket", append(slices.Clip(labels), formatLabel("le", bound)), float64(count))
	}
	for bound, count := range h.Buckets() {
		writeBucket(formatMetric(bound.Seconds()), count)
	}
	writeBucket("+Inf", h.Count())
	writeSample(w, name+"_sum", labels, h.Seconds())
	writeSample(w, name+"_count", labels, float64(h.Count()))
}

func writeSample(w io.Writer, name string, labels []string, value float64) {
	if len(labels) > 0 {
		name += "{" + strings.Join(labels, ",") + "}"
	}
	fmt.Fprintf(w, "%s %s\n", name, formatMetric(value))
}

func formatMetric(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }

func formatLabel(name, value string) string { return name + `="` + labelEscaper.Replace(value) + `"` }

var labelEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)
