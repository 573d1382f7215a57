package versus

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/systems/runnelnexmark"
)

// nexmarkSystems is Runnel in the rows nexmark/.
var nexmarkSystems = []System{{
	Name: "Runnel, Nexmark", Role: Subject, Suite: catalog.State, Script: runnelnexmark.Measure, Only: catalog.Row.IsNexmark,
	How: "The queries of `bench/nexmark`, with `Strict`, a `Dir` and values in JSON, on an engine that syncs. " +
		"The clock runs from the start of the processor until `Drain` returns.",
}}
