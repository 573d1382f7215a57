package perf

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/tool/chart"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// This file describes a run in sentences, since the page is also read without a knowledge of the flags.

// inWords describes the workload. For a sweep, it describes the first row and names the other values.
func (p *Plan) inWords() string {
	pt := p.points[0]
	w := pt.workload
	sentences := slices.Concat(producersInWords(pt), readersInWords(w))
	if w.Goal.IsSet() {
		sentences = append(sentences, fmt.Sprintf("The goal is a %s of at most %v, until the acknowledgement and until the delivery.",
			w.Goal.Percentile(), w.Goal.Limit))
	}
	sentences = append(sentences, fmt.Sprintf("It is measured in %s of %v.", english.Plural(p.Rounds, "round", ""), w.Duration))
	if p.Sweep != "" {
		var others []string
		for _, other := range p.points[1:] {
			others = append(others, other.value)
		}
		sentences = append(sentences, fmt.Sprintf("The same is then run with %s set to %s.", p.sweep.Flag, english.WordSeries(others, "and")))
	}
	return strings.Join(sentences, " ")
}

// doing returns a count with its noun and a verb that agrees, such as "1 producer sends".
func doing(count int, noun, verb string) string {
	return english.Plural(count, noun, "") + " " + english.PluralWord(count, verb+"s", verb)
}

func producersInWords(pt point) (sentences []string) {
	w := pt.workload
	pace := "as fast as possible"
	if w.Rate > 0 {
		pace = "at " + humanize.Commaf(w.Rate) + " a second"
	} else if w.IsSearch() {
		pace = "at the highest rate that meets the goal"
	}
	topics := "a topic"
	if w.Topics > 1 {
		topics = english.Plural(w.Topics, "topic", "") + ", each"
	}
	sentences = append(sentences, fmt.Sprintf("%s records of %s to %s with %s, %s.", doing(w.Topics*w.Producers, "producer", "send"),
		chart.Bytes(round.MeanValue(pt.values)), topics, english.Plural(w.Partitions, "partition", ""), pace))

	texts := w.Texts()
	manner := []string{"in bulk"}
	if w.Send == workload.Waiting {
		manner = []string{"one at a time"}
	}
	if w.Transaction > 0 {
		manner = append(manner, fmt.Sprintf("in transactions of %d", w.Transaction))
	}
	if w.Compression != stream.CompressionNone {
		manner = append(manner, "compressed by "+texts["compression"])
	}
	sentences = append(sentences, fmt.Sprintf("The records go %s, with acks=%s.", strings.Join(manner, ", "), texts["acks"]))

	if w.PayloadFile != "" && !w.IsRandomized {
		sentences = append(sentences, fmt.Sprintf("They take %s from %s.", english.Plural(len(pt.values), "value", ""), w.PayloadFile))
	}
	keys := english.Plural(w.KeyCount, "key", "")
	switch w.Keys {
	case workload.KeysInTurn:
		sentences = append(sentences, fmt.Sprintf("They take %s in turn.", keys))
	case workload.RandomKeys:
		sentences = append(sentences, fmt.Sprintf("They take %s at random.", keys))
	case workload.SkewedKeys:
		sentences = append(sentences, fmt.Sprintf("The hottest of their %s has %.3g %% of them.", keys, 100*w.HottestShare()))
	}
	return sentences
}

func readersInWords(w workload.Workload) (sentences []string) {
	add := func(applies bool, format string, args ...any) {
		if applies {
			sentences = append(sentences, fmt.Sprintf(format, args...))
		}
	}
	each := func(count int, noun string) string {
		if w.Groups > 1 {
			return english.Plural(count, noun, "") + " each"
		}
		return english.Plural(count, noun, "")
	}
	add(w.Groups == 0, "Nothing reads them meanwhile.")
	add(w.Groups > 0 && !w.IsQueue(), "They are read by %s, with %s.", english.Plural(w.Groups, "consumer group", ""), each(w.Members, "member"))
	add(w.IsQueue(), "They run as jobs in %s, on %s.", english.Plural(w.Groups, "queue", ""), each(w.Members*w.Workers, "worker"))
	add(w.JobTime > 0, "A job takes %v.", w.JobTime)
	add(w.HasJobIDs, "Each job has an id.")
	add(w.LimitsKeys(), "Of one key, at most %s at a time.", doing(w.PerKey, "job", "run"))
	add(w.FailShare > 0, "Of the jobs, %.3g %% fail once, and are retried after %v.", 100*w.FailShare, workload.RetryDelay)
	add(w.Backlog > 0, "The readers start behind a backlog of %s.", chart.Bytes(float64(w.Backlog)))
	return sentences
}

func machineInWords(m host.Environment) string {
	cpus := english.Plural(m.CPUs, "CPU", "")
	if m.GOMAXPROCS != m.CPUs {
		cpus = fmt.Sprintf("%d of %s", m.GOMAXPROCS, cpus)
	}
	return fmt.Sprintf("The command ran on %s (%s, %s), under %s. It was built with %s.",
		cpus, cmp.Or(m.CPU, "of an unknown model"), m.Arch, strings.TrimSpace(m.OS+" "+m.Kernel), m.Go)
}
