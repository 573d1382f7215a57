package pages

import (
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// processorCard shows a processor of package state.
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
	case p.IsAbsent:
		return statusOfAbsent(p)
	case p.Trouble() != "":
		return status{p.Trouble(), "bad"}
	case p.IsLoading:
		return status{"loading", "warning"}
	case p.IsReader:
		return status{"reader", "plain"}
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

// statusOfAbsent is never good, since only the owner's program knows whether it is stuck.
func statusOfAbsent(p ops.ProcessorSummary) status {
	switch {
	case p.Error != "":
		return status{"unreadable", "bad"}
	case p.IsDrained:
		return status{"drained", "plain"}
	case p.Members == nil:
		return status{"status unknown", "plain"}
	case *p.Members > 0:
		return status{"runs elsewhere", "busy"}
	}
	return status{"stopped", "plain"}
}

// processorOf returns the processor of a group, or nil unless one runs in the program. A reader has no group.
func processorOf(o *ops.Overview, group ops.Text) *ops.ProcessorSummary {
	i := slices.IndexFunc(o.Processors, func(p ops.ProcessorSummary) bool { return p.Name == string(group) && !p.IsReader })
	if i < 0 {
		return nil
	}
	return &o.Processors[i]
}

// processorOfTopic returns the name of the processor whose state a topic holds, or "".
func processorOfTopic(topic string) string {
	if name, isState := strings.CutPrefix(topic, kafka.StateTopicPrefix); isState {
		return name
	}
	return ""
}

// StuckAddress returns the address of the record that the processor is stuck on, or "".
func (c processorCard) StuckAddress() string {
	if !c.HasLinks || c.Stuck.Topic == "" {
		return ""
	}
	return recordAddress(c.Stuck.Topic, c.Stuck.Partition, c.Stuck.Offset)
}

// OwnerText names the instance that runs the handlers.
func (c processorCard) OwnerText() string {
	switch {
	case c.IsOwner:
		return c.ownShare()
	case c.Error != "" && (!c.IsAbsent || c.Owner == ""):
		return "unknown"
	case c.Members != nil && *c.Members == 0:
		return "none"
	case c.Owner != "":
		return printableText(c.Owner)
	case c.IsLoading, c.Members == nil && !c.TakesPart():
		return "unknown"
	case len(c.Shards) > 0:
		return "other instances"
	}
	return "another instance"
}

// HasObstacles reports whether the processor is stuck, fails or waits.
func (c processorCard) HasObstacles() bool {
	return c.Stuck != nil || c.Error != "" || len(c.Holding)+len(c.Awaited)+len(c.Unhandled) > 0
}

// HasInputLags reports whether the table of inputs needs a column for them.
func (c processorCard) HasInputLags() bool {
	return slices.ContainsFunc(c.Inputs, func(in ops.InputSummary) bool { return in.Lag != nil })
}

// survey describes processors, and adds their figures to the charts.
func (v *visit) survey(request ops.SurveyRequest) (ops.ProcessorSurvey, error) {
	if !v.isCluster() { // the frame says whether a program has the directory
		if _, err := v.loadOverview(); err != nil {
			return ops.ProcessorSurvey{}, err
		}
	}
	survey, _, err := one(v, ops.SurveyProcessors, request)
	v.site.processorTrends.add(survey.Processors, v.began, time.Now())
	v.hasWaited = slices.ContainsFunc(survey.Processors, func(p ops.ProcessorSummary) bool { return p.IsAbsent })
	return survey, err
}

type processorsScreen struct {
	frame
	Rows  []processorRow
	Pager *pager
}

type processorRow struct {
	processorCard
	Trend chart
}

func (v *visit) showProcessors() error {
	window := v.window("page")
	if v.invalid != nil {
		return v.invalid
	}
	survey, err := v.survey(ops.SurveyRequest{Window: window})
	if err != nil {
		return err
	}
	s := &processorsScreen{Title: "Processors", Section: "processors", Pager: v.pagerOf("page", survey.All)}
	for _, p := range survey.Processors {
		s.Rows = append(s.Rows, processorRow{v.cardOf(p), v.site.processorTrends.lagChart(p)})
	}
	return v.renderLive("processors", s)
}

// processorScreen is the beginning of each screen of one processor. Sections follow it.
type processorScreen struct {
	frame
	Card       processorCard
	Key        string // in the search field
	Charts     []chart
	Shards     *shardTable
	HasGroup   bool // with a screen
	HidesState bool
}

// showProcessor answers all addresses of one processor.
func (v *visit) showProcessor() error {
	name := v.query.Get("processor")
	if name == "" {
		return inputError("the address names no processor")
	}
	isMain := !v.query.Has("table") && !v.query.Has("records") && v.stateKey("key") == nil
	if !isMain && !v.showsState() {
		return notFoundError(stateIsOff)
	}
	survey, err := v.survey(ops.SurveyRequest{Name: name, LoadsSmall: isMain, LoadsAny: v.query.Has("load") && v.isRefresh()})
	if err != nil {
		return err
	}
	v.turnBufferingOff()
	p := survey.Processors[0]
	s := &processorScreen{Title: name, Section: "processors", Card: v.cardOf(p), Key: v.typed("key")}
	switch {
	case v.query.Has("table"):
		return v.showCollection(s)
	case v.query.Has("records"):
		return v.showLetters(s)
	case !isMain:
		return v.showKey(s)
	}

	if v.overview != nil {
		s.HasGroup = slices.ContainsFunc(v.overview.Groups, func(g ops.GroupSummary) bool { return string(g.Group) == name })
	}
	s.Shards = v.shardTableOf(p)
	s.HidesState = !v.showsState()
	s.Charts = []chart{v.site.processorTrends.lagChart(p), v.site.processorTrends.clockChart(p, survey.Now)}
	if err := v.renderLive("processor-screen", s); err != nil {
		return err
	}
	if !v.isRefresh() {
		v.sendCollections(p)
	}
	return v.send("processor-end", nil)
}
