package versus

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/systems/runnelstate"
)

// stateSystems are Runnel and its limit in the rows state/.
var stateSystems = []System{
	{
		Name: "Runnel, state", Role: Subject, Suite: catalog.State, Script: runnelstate.Measure, RunIfChild: runnelstate.RunIfChild,
		Only: func(r catalog.Row) bool { return !r.IsNexmark() },
		How:  "`stream/state` with a `Dir` and values in JSON, on an engine that syncs. Each minute goes to a handler when it closes.",
	},
	{
		Name: "Runnel, no state", Role: Limit, Suite: catalog.State, Script: runnelstate.MeasureLimit,
		Only: func(r catalog.Row) bool { return r.Kind != catalog.Scripted && !r.IsNexmark() },
		How:  "`Process` decodes the events, in transactions of up to 10,000. Callers store their events with `ProduceSync`.",
	},
}
