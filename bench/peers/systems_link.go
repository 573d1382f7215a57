package main

import (
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/bench/peers/systems/farclient"
	"github.com/runnelmq/runnel/bench/peers/systems/kafka"
)

// linkSystems are those of the suite catalog.Link.
var linkSystems = []versus.System{
	{
		Name: "Runnel, client", Role: versus.Subject, Suite: catalog.Link, Script: farclient.Runnel.Measure, Remove: kafka.RemoveRemote,
		How: "`stream/cluster` with default settings.",
	},
	{
		Name: "franz-go", Module: "github.com/twmb/franz-go", Suite: catalog.Link, Script: farclient.Franz.Measure, Remove: kafka.RemoveRemote,
		How: "Default settings.",
	},
}
