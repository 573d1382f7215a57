package wire

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// groupSetting is one of Kafka's settings of a share group, or the engine's own.
type groupSetting struct {
	kind     kmsg.ConfigType
	standard string // the default; see also groupDefault
	valid    func(value string) bool
	// These two are set if the setting is one of the queue's own, which its program sets too.
	get func(q meta.Queue) string
	set func(q *meta.Queue, value string)
}

const (
	deadLetterSetting = "errors.deadletterqueue.topic.name"
	resetSetting      = "share.auto.offset.reset"
	renewSetting      = "share.renew.acknowledge.enable"
	timeoutSetting    = "share.session.timeout.ms"
	intervalSetting   = "share.heartbeat.interval.ms"
	runTimeSetting    = "runnel.max.run.time.ms"
)

var groupSettings = withQueueSettings(map[string]groupSetting{
	runTimeSetting: {
		kind: aLong, standard: "0", valid: numberIn(0, meta.MaxMillis),
		get: func(q meta.Queue) string { return fmt.Sprint(lease.MaxRunTime(q).Milliseconds()) },
		set: func(q *meta.Queue, v string) {
			if q.MaxRunTime = millisOf(v); q.MaxRunTime == 0 && !q.ExternalOnly {
				q.MaxRunTime = -1 // 0 would stand for the default
			}
		},
	},

	resetSetting:    {kind: aString, valid: isReset},
	renewSetting:    {kind: aBool, standard: "true", valid: isBool},
	timeoutSetting:  {kind: anInt, valid: numberIn(100, (30 * time.Minute).Milliseconds())},
	intervalSetting: {kind: anInt, valid: numberIn(1, math.MaxInt32)},

	// These are stored and have no effect. Their defaults say what the engine does.
	"errors.deadletterqueue.copy.record.enable": {kind: aBool, standard: "true", valid: isBool},
	"share.assignment.interval.ms":              {kind: anInt, standard: "0", valid: numberIn(-1, math.MaxInt32)},
	"share.isolation.level": {
		kind: aString, standard: "read_committed", valid: matches(`read_(un)?committed`),
	},
	"share.partition.max.record.locks": {
		kind: anInt, standard: fmt.Sprint(math.MaxInt32), valid: numberIn(1, math.MaxInt32),
	},
})

// withQueueSettings adds the settings of meta.QueueSettings to all, and returns all.
func withQueueSettings(all map[string]groupSetting) map[string]groupSetting {
	for _, s := range meta.QueueSettings {
		if s.Key == "" {
			continue
		}
		unit := int64(1)
		if s.IsDuration {
			unit = int64(time.Millisecond)
		}
		setting := groupSetting{
			kind: anInt, standard: fmt.Sprint(s.Default), valid: numberIn(s.Min, s.Max),
			get: func(q meta.Queue) string { return fmt.Sprint(numberForClients(s, &q)) },
			set: func(q *meta.Queue, v string) { s.Set(q, numberOf(v)*unit, v) },
		}
		if s.IsTopic {
			setting.kind, setting.standard = aString, ""
			setting.valid = func(v string) bool { return v == "" || kafka.CheckTopicName(v) == nil }
			setting.get = func(q meta.Queue) string { return s.Text(&q) }
		} else if s.Max > math.MaxInt32 {
			setting.kind = aLong
		}
		all[s.Key] = setting
	}
	return all
}

// numberForClients returns a count or a duration in the unit and the range that Kafka clients expect.
func numberForClients(s meta.Setting, q *meta.Queue) int64 {
	n := s.Number(q)
	if s.IsDuration {
		return min(max(time.Duration(n).Milliseconds(), s.Min), s.Max)
	}
	if n < 0 { // no limit
		return s.Max
	}
	return n
}

// numberOf and millisOf read a value that has been validated.
func numberOf(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

func millisOf(value string) time.Duration { return time.Duration(numberOf(value)) * time.Millisecond }

// newShareGroup returns the settings of a queue that a client creates.
func newShareGroup() meta.Queue {
	settings := meta.Queue{ExternalOnly: true}
	for _, s := range groupSettings {
		if s.set != nil {
			s.set(&settings, s.standard)
		}
	}
	return settings
}

// groupDefault returns the value of a setting that is not set.
func (c *conn) groupDefault(settings meta.Queue, name string) string {
	switch name {
	case resetSetting:
		return defaultReset(settings)
	case timeoutSetting:
		return fmt.Sprint(c.o.ConsumerSessionTimeout.Milliseconds())
	case intervalSetting:
		return fmt.Sprint(c.o.heartbeatInterval().Milliseconds())
	}
	return groupSettings[name].standard
}

// groupValue returns the value of a setting that is in effect.
func (c *conn) groupValue(settings meta.Queue, name string) string {
	s := groupSettings[name]
	if s.get != nil {
		return s.get(settings)
	}
	if v, isSet := settings.GroupConfig[name]; isSet && s.valid(v) {
		return v
	}
	return c.groupDefault(settings, name)
}

// shareTimes returns a group's session timeout, and an interval in which one lost heartbeat does no harm.
func (c *conn) shareTimes(settings meta.Queue) (timeout, interval time.Duration) {
	timeout = millisOf(c.groupValue(settings, timeoutSetting))
	return timeout, min(millisOf(c.groupValue(settings, intervalSetting)), timeout/3)
}

func allowsRenewals(settings meta.Queue) bool {
	return !strings.EqualFold(settings.GroupConfig[renewSetting], "false")
}

// groupEntries lists a group's settings, by name. If no queue has that name, it lists the defaults, as Kafka does. A value that a
// program has given its queue is shown as set on the group.
func (c *conn) groupEntries(group string) (out []configEntry, err error) {
	if group == "" {
		return nil, refusef(kerr.InvalidRequest, "the group id is empty")
	}
	settings := newShareGroup()
	if q := c.b.Queues().Queue(group); q != nil {
		settings, _ = q.Use()
	}
	for _, name := range slices.Sorted(maps.Keys(groupSettings)) {
		value, standard := c.groupValue(settings, name), c.groupDefault(settings, name)
		e := configEntry{
			Name: name, Value: &value, IsDefault: true, Source: kmsg.ConfigSourceDefaultConfig,
			ConfigType: groupSettings[name].kind,
		}
		if _, isSet := settings.GroupConfig[name]; isSet || value != standard {
			e.IsDefault = false
			e.Source = kmsg.ConfigSourceGroupConfig
			e.ConfigSynonyms = []configSynonym{{Name: name, Value: &value, Source: e.Source}}
		}
		e.ConfigSynonyms = append(e.ConfigSynonyms,
			configSynonym{Name: name, Value: &standard, Source: kmsg.ConfigSourceDefaultConfig})
		out = append(out, e)
	}
	return out, nil
}

// editGroup changes a share group's settings. It makes all of the changes or none. Settings are stored with a queue, so setting the
// first one creates the queue.
func (c *conn) editGroup(r *resourceEdit, replace, dryRun bool) error {
	group := r.ResourceName
	if err := checkShareGroupName(group); err != nil {
		return refusef(kerr.InvalidRequest, "%v", err)
	}
	if err := c.checkGroupEdits(r.Configs); err != nil {
		return err
	}
	edit := func(settings *meta.Queue) error {
		if replace {
			resetGroupSettings(settings)
		}
		for _, e := range r.Configs {
			editGroupSetting(settings, e)
		}
		return nil
	}

	if !c.b.Queues().Has(group) {
		_, err := c.b.QueueAdmin.Queue(group)
		if errors.Is(err, kafka.ErrInconsistentProtocol) {
			return refusef(kerr.InvalidConfig, "%s is a consumer group; only share groups have settings", group)
		}
		sets := func(e settingEdit) bool { return e.Op == kmsg.IncrementalAlterConfigOpSet }
		if dryRun || !slices.ContainsFunc(r.Configs, sets) {
			return nil
		}
	}
	q, err := c.ensureShareGroup(group)
	if err != nil {
		return err
	}
	return q.Edit(c.ctx, dryRun, edit)
}

func (c *conn) checkGroupEdits(edits []settingEdit) error {
	seen := seenSet[string]{}
	for _, e := range edits {
		s, known := groupSettings[e.Name]
		v := strings.TrimSpace(orEmpty(e.Value))
		switch {
		case !seen.first(e.Name):
			return refusef(kerr.InvalidRequest, "%s is changed more than once", e.Name)
		case e.Op == kmsg.IncrementalAlterConfigOpDelete:
		case !known:
			return refusef(kerr.InvalidConfig, "Unknown group config name: %s; only share groups have settings", e.Name)
		case e.Value == nil:
			return refusef(kerr.InvalidRequest, "%s has no value", e.Name)
		case e.Op != kmsg.IncrementalAlterConfigOpSet:
			return refusef(kerr.InvalidConfig, "%s can only be set or deleted", e.Name)
		case len(v) > maxSetting || !s.valid(v):
			return refusef(kerr.InvalidConfig, "invalid value %.100q for %s", v, e.Name)
		case e.Name == deadLetterSetting && v != "":
			if _, err := c.b.Catalog.Topic(v); err != nil {
				return refusef(kerr.InvalidConfig, "the dead-letter topic %s does not exist", v)
			}
		}
	}
	return nil
}

// resetGroupSettings deletes the settings that Kafka clients have set. Once a program has opened the queue, it keeps the settings
// that programs also set, since their values may be the program's by now.
func resetGroupSettings(settings *meta.Queue) {
	for name := range settings.GroupConfig {
		if settings.ExternalOnly || groupSettings[name].set == nil {
			editGroupSetting(settings, settingEdit{Name: name, Op: kmsg.IncrementalAlterConfigOpDelete})
		}
	}
}

// editGroupSetting applies a change that has been checked.
func editGroupSetting(settings *meta.Queue, e settingEdit) {
	s := groupSettings[e.Name]
	value := s.standard
	if e.Op == kmsg.IncrementalAlterConfigOpDelete {
		delete(settings.GroupConfig, e.Name)
	} else {
		value = strings.TrimSpace(*e.Value)
		if settings.GroupConfig == nil {
			settings.GroupConfig = map[string]string{}
		}
		settings.GroupConfig[e.Name] = value
	}
	if s.set != nil {
		s.set(settings, value)
	}
}
