package pages

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// recordsPerPage is the length of lists of records and jobs.
const recordsPerPage = 25

type topicScreen struct {
	frame
	ops.TopicSummary
	Form      recordForm
	Settings  []setting
	Readers   tables
	Rows      []ops.Partition
	Pager     *pager
	Records   []recordRow
	Scope     string // the partitions that Records are from, if those are not all
	Partition string // the one that is chosen
	Page      string // of the table of partitions
	Newest    string // address; "": these are the newest
	Older     string // address; "": there are none, or no partition is chosen
}

type setting struct{ Name, Value string }

func (v *visit) showTopic() error {
	partition, before := number[int32](v, "partition"), number[int64](v, "before")
	window := v.window("page")
	if v.invalid != nil {
		return v.invalid
	}
	name := v.query.Get("topic")
	request := ops.TopicsRequest{Topics: []string{name}, Window: window}
	topic, _, err := one(v, ops.ListTopics, request)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return v.showMissingTopic(name, err)
	}
	if err != nil {
		return err
	}
	o, err := v.loadOverview()
	if err != nil {
		return err
	}

	s := &topicScreen{Title: name, Section: "topics", Settings: settingsOf(topic)}
	s.TopicSummary = ops.TopicSummary{Topic: name, Partitions: topic.Partitions}
	if i := slices.IndexFunc(o.Topics, func(t ops.TopicSummary) bool { return t.Topic == name }); i >= 0 {
		s.Bytes = o.Topics[i].Bytes
	}
	s.Partition = formatOptional(partition)
	s.Page = v.query.Get("page")
	s.Form = recordForm{Topic: name, Partition: s.Partition}
	s.Readers = v.readersOf(name)
	s.Pager = v.pagerOf("page", topic.Partitions)
	s.Rows, err = all(v, ops.DescribeTopics, request)
	if err := v.tolerate(err); err != nil {
		return err
	}

	if v.request.Header.Get(refreshHeader) == "figures" {
		return v.renderLive("topic", s)
	}
	if topic.Partitions == 1 && partition == nil {
		partition = new(int32(0))
	}
	if partition == nil {
		before = nil
	}
	if err := v.addStill(&s.frame, func() error { return v.addNewestRecords(s, partition, before, window) }); err != nil {
		return err
	}
	return v.renderLive("topic", s)
}

// showMissingTopic answers the link of a group or a queue to a topic that does not exist. It returns unknown if the topic has no reader.
func (v *visit) showMissingTopic(name string, unknown error) error {
	if _, err := v.loadOverview(); err != nil {
		return err
	}
	s := &topicScreen{Title: name, Section: "topics", Readers: v.readersOf(name)}
	if len(s.Readers.Groups)+len(s.Readers.Queues) == 0 {
		return unknown
	}
	return v.render(http.StatusOK, "missing-topic", s)
}

// addNewestRecords adds the newest records of one partition, or else of the partitions on this page of the table. Opening ten thousand
// logs would take seconds.
func (v *visit) addNewestRecords(s *topicScreen, partition *int32, before *int64, window ops.Window) error {
	batches, err := all(v, ops.Consume, ops.ConsumeRequest{
		Topic: s.Topic, Partition: partition, Window: window, Before: before, Last: new(int64(recordsPerPage + 1)),
	})
	records := slices.Concat(batches...)
	slices.Reverse(records)
	if len(records) > recordsPerPage {
		records = records[:recordsPerPage]
		if partition != nil {
			s.Older = v.here("before", formatInt(records[recordsPerPage-1].Offset))
		}
	}
	for _, r := range records {
		s.Records = append(s.Records, newRecordRow(s.Topic, v.hidden(s.Topic, r)))
	}

	if before != nil {
		s.Newest = v.here("before", "")
	}
	if s.Partition != "" {
		s.Scope = "partition " + s.Partition
	} else if n := len(s.Rows); n > 0 && n < s.Partitions {
		s.Scope = fmt.Sprintf("partitions %d to %d", s.Rows[0].Partition, s.Rows[n-1].Partition)
	}
	return v.tolerate(err)
}

func (v *visit) readersOf(topic string) tables {
	groups := slices.DeleteFunc(slices.Clone(v.overview.Groups), func(g ops.GroupSummary) bool {
		return !slices.Contains(g.Topics, topic)
	})
	queues := slices.DeleteFunc(slices.Clone(v.overview.Queues), func(q ops.QueueSummary) bool {
		return !slices.Contains(q.Topics, topic)
	})
	first := ops.Window{Count: rowsPerPage}
	return v.tablesOf(ops.Within(first, groups), ops.Within(first, queues), nil)
}

// settingsOf says in words what becomes of the records, and then lists the settings that differ from the defaults.
func settingsOf(t ops.Topic) (settings []setting) {
	if t.Config == nil {
		return nil
	}
	if c, err := broker.ParseConfig(t.Config); err == nil { // the running program may know newer ones
		settings = []setting{
			{"Records are kept", retentionOf(c)},
			{"Segment size", formatSize(cmp.Or(t.FittedSegmentBytes, c.SegmentBytes))},
			{"Largest batch", formatSize(int64(c.MaxMessageBytes))},
		}
		if c.MaxBacklogBytes > 0 {
			settings = append(settings, setting{"A partition is full at a backlog of", formatSize(c.MaxBacklogBytes)})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(t.Config)) {
		settings = append(settings, setting{name, t.Config[name]})
	}
	return settings
}

func retentionOf(c broker.Config) string {
	var limits []string
	if c.Delete && c.Retention >= 0 {
		limits = append(limits, "for "+formatAge(max(c.Retention.Milliseconds(), 1)))
	}
	if c.Delete && c.RetentionBytes >= 0 {
		limits = append(limits, "up to "+formatSize(c.RetentionBytes)+" in a partition")
	}
	if c.Compact {
		limits = append(limits, "until their key has a newer one")
	}
	if c.DeleteFinished {
		limits = append(limits, "until all readers have finished them, and no history lists them")
	}
	return cmp.Or(strings.Join(limits, ", or "), "for ever")
}
