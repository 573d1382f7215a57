package pages

import (
	"cmp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// overviewRows is how many of each kind the overview shows. The lists have the rest.
const overviewRows = 12

// tables has groups, queues and topics, as the overview and the lists show them.
type tables struct {
	Groups []groupRow
	Queues []queueRow
	Topics []ops.TopicSummary
}

type groupRow struct {
	ops.GroupSummary
	Status status
	Trend  chart
}

type queueRow struct {
	ops.QueueSummary
	Status status
	Trend  chart
}

// status is a word in a coloured badge. Tone is a class of the stylesheet.
type status struct{ Word, Tone string }

func groupStatus(g ops.GroupSummary, o *ops.Overview) status {
	switch p := processorOf(o, g.Group); {
	case p != nil && p.Trouble() != "":
		return processorStatus(*p)
	case !o.Running:
		return status{"stopped", "plain"}
	case g.Members == 0 && g.Lag > 0:
		return status{"no members", "warning"}
	case g.Members == 0:
		return status{"no members", "plain"}
	}
	return status{formatCount(g.Members, "member"), "good"}
}

func queueStatus(q ops.Queue, isRunning bool) status {
	switch {
	case q.Paused:
		return status{"paused", "warning"}
	case !isRunning:
		return status{"stopped", "plain"}
	case q.Open == 0 && q.Backlog() > 0:
		return status{"no workers", "warning"}
	case q.Open == 0:
		return status{"no workers", "plain"}
	}
	return status{"running", "good"}
}

func (v *visit) tablesOf(groups []ops.GroupSummary, queues []ops.QueueSummary, topics []ops.TopicSummary) tables {
	t := tables{Topics: topics}
	trend := func(name ops.Text) chart { return newChart("", "", v.site.trends.backlogOf(name)) }
	for _, g := range groups {
		t.Groups = append(t.Groups, groupRow{g, groupStatus(g, v.overview), trend(g.Group)})
	}
	for _, q := range queues {
		row := queueRow{q, queueStatus(q.Queue, v.overview.Running), trend(q.Group)}
		if q.Error != "" {
			row.Status = status{"no answer", "bad"}
		}
		t.Queues = append(t.Queues, row)
	}
	return t
}

// greatest returns the overviewRows elements with the greatest weights, in their order in the list. So rows do not
// change places under the pointer.
func greatest[T any](list []T, weight func(T) int64) (chosen []T) {
	indexes := make([]int, len(list))
	for i := range indexes {
		indexes[i] = i
	}
	slices.SortStableFunc(indexes, func(a, b int) int { return cmp.Compare(weight(list[b]), weight(list[a])) })
	indexes = indexes[:min(len(indexes), overviewRows)]
	slices.Sort(indexes)
	for _, i := range indexes {
		chosen = append(chosen, list[i])
	}
	return chosen
}

type overviewScreen struct {
	frame
	tables
	Processors []processorCard
	Charts     []chart
	UsedBytes  int64 // of the file system
	Dead       int64
	Retrying   int
	Oldest     oldestReader
}

// oldestReader is the group or queue whose oldest record is the oldest.
type oldestReader struct {
	Kind   string // "group" or "queue"
	Name   ops.Text
	Millis int64
}

func (v *visit) showOverview() error {
	o, err := v.loadOverview()
	if err != nil {
		return err
	}
	s := &overviewScreen{Title: "Overview", Section: "overview", UsedBytes: o.CapacityBytes - o.FreeBytes}
	s.tables = v.tablesOf(
		greatest(o.Groups, func(g ops.GroupSummary) int64 { return g.Lag }),
		greatest(o.Queues, func(q ops.QueueSummary) int64 { return q.Backlog() + q.Dead }),
		greatest(o.Topics, func(t ops.TopicSummary) int64 { return t.Bytes }))
	for _, p := range o.Processors {
		s.Processors = append(s.Processors, v.cardOf(p))
	}
	for _, g := range o.Groups {
		if g.LagMillis > s.Oldest.Millis {
			s.Oldest = oldestReader{"group", g.Group, g.LagMillis}
		}
	}
	for _, q := range o.Queues {
		s.Dead += q.Dead
		s.Retrying += int(q.Waiting)
		if q.OldestMillis > s.Oldest.Millis {
			s.Oldest = oldestReader{"queue", q.Group, q.OldestMillis}
		}
	}

	if v.isCluster() {
		return v.showCluster(s)
	}
	if o.Running {
		h := &v.site.trends
		s.Charts = []chart{
			newChart("Written", "records/s", h.rates(func(s *sample) (int64, bool) { return s.appended, true })),
			newChart("Lag of groups", "records", h.levels(func(s *sample) (int64, bool) { return s.groups.backlog, true })),
			newChart("Finished", "jobs/s", h.rates(func(s *sample) (int64, bool) { return s.queues.accepted, true })),
			newChart("Backlog of queues", "jobs", h.levels(func(s *sample) (int64, bool) { return s.queues.backlog, true })),
		}
	}
	return v.renderLive("overview", s)
}

type listScreen struct {
	frame
	tables
	Filter  string
	Matches int
	Pager   *pager
}

func (v *visit) showList() error {
	o, err := v.loadOverview()
	if err != nil {
		return err
	}
	s := &listScreen{Section: v.query.Get("list"), Filter: v.typed("filter")}
	window := v.window("page")
	switch s.Section {
	case "topics":
		topics := named(o.Topics, s.Filter, func(t ops.TopicSummary) string { return t.Topic })
		s.Title, s.Matches = "Topics", len(topics)
		s.tables = v.tablesOf(nil, nil, ops.Within(window, topics))
	case "groups":
		groups := named(o.Groups, s.Filter, func(g ops.GroupSummary) string { return printableText(g.Group) })
		s.Title, s.Matches = "Groups", len(groups)
		s.tables = v.tablesOf(ops.Within(window, groups), nil, nil)
	case "queues":
		queues := named(o.Queues, s.Filter, func(q ops.QueueSummary) string { return printableText(q.Group) })
		s.Title, s.Matches = "Queues", len(queues)
		s.tables = v.tablesOf(nil, ops.Within(window, queues), nil)
	default:
		return notFoundError("there are lists of topics, groups, queues, processors and schedules")
	}
	if v.invalid != nil {
		return v.invalid
	}
	s.Pager = v.pagerOf("page", s.Matches)
	return v.renderLive("list", s)
}

// named returns the elements whose names contain the filter, in any case.
func named[T any](list []T, filter string, name func(T) string) []T {
	filter = strings.ToLower(strings.TrimSpace(filter))
	return slices.DeleteFunc(slices.Clone(list), func(element T) bool {
		return !strings.Contains(strings.ToLower(name(element)), filter)
	})
}
