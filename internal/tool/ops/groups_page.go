package ops

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// ShowGroup is DescribeGroups and ExplainGroups for some partitions of one consumer group. It opens only their logs. It
// sends its result also before an error.
var ShowGroup = define("groups.show", ReadAll, showGroup)

// ShowGroupRequest selects a group, and a window of its partitions. If they do not all fit into the window, the partitions that are
// furthest behind come first.
type ShowGroupRequest struct {
	Group  Text   `json:"group"`
	Window Window `json:"window,omitzero"`
}

// GroupPage is a group with some of its partitions. Its lag covers only these partitions.
type GroupPage struct {
	Group
	AllPartitions int           `json:"all_partitions"`
	Explanations  []Explanation `json:"explanations"`
}

func showGroup(ctx context.Context, e *stream.Engine, req ShowGroupRequest, out Out[GroupPage]) error {
	b, name := internals.Broker(e), string(req.Group)
	d, err := b.GroupAdmin.DescribeGroup(name)
	if err != nil {
		return err
	}
	if len(d.Members) > 0 && !out.inProgram() {
		noteStoredMembers(out, name)
	}
	var failed failures
	failed.add(b.GroupAdmin.CheckOffsets(name))

	view := newGroupView(b, d, out)
	shown := Within(req.Window, view.partitions)
	if len(shown) < len(view.partitions) {
		shown = Within(req.Window, view.furthestBehindFirst())
	}
	if err := view.addRows(ctx, shown, &failed); err != nil {
		return err
	}

	page := GroupPage{Group: view.group, AllPartitions: len(view.partitions)}
	if len(shown) > 0 || len(view.partitions) == 0 {
		var tps []stream.TopicPartition
		for _, p := range shown {
			tps = append(tps, p.TopicPartition())
		}
		explanations, err := e.Explain(ctx, name, tps...)
		failed.add(err)
		for _, x := range explanations {
			page.Explanations = append(page.Explanations, explanationOf(name, x))
		}
	}
	return cmp.Or(out.Send(page), failed.err())
}

func (v *groupView) furthestBehindFirst() []*broker.Partition {
	behind := map[*broker.Partition]int64{}
	for _, p := range v.partitions {
		behind[p] = v.estimateLag(p)
	}
	sorted := slices.Clone(v.partitions)
	slices.SortStableFunc(sorted, func(x, y *broker.Partition) int { return cmp.Compare(behind[y], behind[x]) })
	return sorted
}
