package pages

import (
	"cmp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

type groupScreen struct {
	frame
	Summary     ops.GroupSummary
	Status      status
	State       string
	Processor   *processorCard // nil unless the group is that of a processor in the program
	HasState    bool           // the group is that of a processor, wherever it runs
	Chart       *chart         // nil if no program runs
	Members     []ops.Member
	MemberPager *pager
	Rows        []groupPartitionRow
	Pager       *pager
	HighestLag  int64
	Unplaced    []ops.Explanation // those without a row, such as that of a topic that does not exist
}

type groupPartitionRow struct {
	ops.GroupPartition
	Unread string   // the address of the first unread record, if there is one
	Why    []string // what Explain says, unless the group has caught up
}

func (v *visit) showGroup() error {
	name := ops.Text(v.name("group"))
	window, members := v.window("page"), v.window("members")
	if v.invalid != nil {
		return v.invalid
	}
	g, ok, err := one(v, ops.ShowGroup, ops.ShowGroupRequest{Group: name, Window: window})
	if !ok {
		return err
	}
	if err := v.tolerate(err); err != nil {
		return err
	}
	o, err := v.loadOverview()
	if err != nil {
		return err
	}

	s := &groupScreen{
		Title: printableText(name), Section: "groups", State: g.State, HighestLag: 1,
		Members:     ops.Within(members, g.Members),
		MemberPager: v.pagerOf("members", len(g.Members)), Pager: v.pagerOf("page", g.AllPartitions),
	}
	if i := slices.IndexFunc(o.Groups, func(g ops.GroupSummary) bool { return g.Group == name }); i >= 0 {
		s.Summary = o.Groups[i]
	}
	if s.Pager == nil && g.Lag != nil { // the rows are exact, and the total should be theirs
		s.Summary.Lag, s.Summary.LagMillis = *g.Lag, g.LagMillis
		s.Summary.LagBytes = *g.LagBytes
	}
	s.Summary.Group = name
	s.Status = groupStatus(s.Summary, o)
	if p := processorOf(o, name); p != nil {
		s.Processor = new(v.cardOf(*p))
	}
	s.HasState = slices.ContainsFunc(o.Topics, func(t ops.TopicSummary) bool { return t.Topic == kafka.StateTopicPrefix+string(name) })
	if o.Running {
		s.Chart = new(newChart("Lag over time", "records", v.site.trends.backlogOf(name)))
	}
	s.addRows(g)
	return v.renderLive("group", s)
}

func (s *groupScreen) addRows(g ops.GroupPage) {
	places := map[stream.TopicPartition]int{}
	for i, p := range g.Partitions {
		places[stream.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = i
		row := groupPartitionRow{GroupPartition: p}
		if p.Lag != nil && *p.Lag > 0 {
			s.HighestLag = max(s.HighestLag, *p.Lag)
			row.Unread = recordAddress(p.Topic, p.Partition, *cmp.Or(p.Committed, new(int64)))
		}
		s.Rows = append(s.Rows, row)
	}
	for _, x := range g.Explanations {
		i, ok := places[stream.TopicPartition{Topic: x.Topic, Partition: x.Partition}]
		if !ok {
			s.Unplaced = append(s.Unplaced, x)
		} else if row := &s.Rows[i]; row.Lag == nil || *row.Lag > 0 {
			row.Why = append(row.Why, ownerOf(row.Member).Replace(x.Text))
		}
	}
}

// ownerOf returns a replacer that turns a member's long id in a sentence into "its owner", since the row shows the id already.
func ownerOf(member ops.Text) *strings.Replacer {
	named := "member " + printableText(member) + " "
	return strings.NewReplacer("static "+named, "its static owner ", named, "its owner ")
}
