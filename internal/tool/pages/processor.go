package pages

import (
	"slices"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// processorCard shows a processor of package state, on the overview and on its group's screen.
type processorCard struct {
	ops.ProcessorSummary
	Status status
	// HasLinks is false for a cluster, whose page has no screens for topics, records and groups.
	HasLinks bool
}

func (v *visit) cardOf(p ops.ProcessorSummary) processorCard {
	return processorCard{p, processorStatus(p), !v.isCluster()}
}

func processorStatus(p ops.ProcessorSummary) status {
	switch {
	case p.Trouble() != "":
		return status{p.Trouble(), "bad"}
	case p.IsLoading:
		return status{"loading", "warning"}
	case len(p.Holding) > 0:
		return status{"held", "warning"}
	case p.IsDrained:
		return status{"drained", "plain"}
	case len(p.Awaited) > 0:
		return status{"waiting for input", "good"}
	case p.IsOwner:
		return status{"running", "good"}
	}
	return status{"standing by", "plain"}
}

// processorOf returns the processor of a group, or nil unless one runs in the program.
func processorOf(o *ops.Overview, group ops.Text) *ops.ProcessorSummary {
	i := slices.IndexFunc(o.Processors, func(p ops.ProcessorSummary) bool { return p.Name == string(group) })
	if i < 0 {
		return nil
	}
	return &o.Processors[i]
}

// StuckAddress returns the address of the record that the processor is stuck on, or "".
func (c processorCard) StuckAddress() string {
	if !c.HasLinks || c.Stuck.Topic == "" {
		return ""
	}
	return recordAddress(c.Stuck.Topic, c.Stuck.Partition, c.Stuck.Offset)
}
