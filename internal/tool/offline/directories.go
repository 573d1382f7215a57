package offline

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// matchDirectories deals with the entries of topics/ that are not named after a known partition.
func (s *survey) matchDirectories() error {
	infos, err := list(s.FS, s.abs(datadir.Topics))
	if err != nil {
		return err
	}

	counts := map[string]int{}
	for _, t := range s.topics {
		counts[t.Name] = t.Partitions
	}

	for _, entry := range infos {
		if tp, ok := parsePartition(entry.Name); ok && int(tp.Partition) < counts[tp.Topic] {
			continue
		}
		if info, err := s.FS.Stat(s.abs(datadir.Topics, entry.Name)); err == nil && info.Dir { // Stat follows links
			if err := s.matchDirectory(entry.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// matchDirectory decides what a directory with an unexpected name is: a renamed partition, a partition or topic that the store has
// lost, or something to set aside. It skips directories without log files, and directories of deleted topics.
func (s *survey) matchDirectory(name string) error {
	dir := s.abs(datadir.Topics, name)
	files, err := listLog(s.FS, dir)
	if err != nil || len(files) == 0 {
		return err

	}
	id, err := log.ReadTopicID(s.FS, dir)
	if err = ignoreMissing(err); err != nil || s.deleted[id] {
		return err
	}

	tp, valid := parsePartition(name)
	owner := slices.IndexFunc(s.topics, func(t meta.Topic) bool { return t.ID.String() == id })
	if owner >= 0 {
		if found, err := s.matchRenamed(s.topics[owner], name); found || err != nil {
			return err
		}
	}

	namesake := s.topicIndex(tp.Topic)
	sameName := namesake >= 0 && s.topics[namesake].Name == tp.Topic
	switch {
	case strings.HasSuffix(name, "-stray"):
		s.report(Finding{File: dir, Problem: "an engine has set this directory aside"})
	case valid && s.metaLost && sameName && (owner == namesake || id == ""): // the store has lost added partitions
		t := &s.topics[namesake]
		t.Partitions = max(t.Partitions, int(tp.Partition)+1)
		return s.store.PutTopic(*t)
	case valid && owner < 0 && namesake < 0:
		return s.createTopicOf(tp, id)
	default:
		s.report(Finding{Damage: true, File: dir, Problem: "the directory belongs to no partition", Action: actionSetAside})
		s.setAside(dir)
	}
	return nil
}

// topicIndex finds a topic in s.topics by its name in any case, or returns -1.
func (s *survey) topicIndex(name string) int {
	return slices.IndexFunc(s.topics, func(t meta.Topic) bool { return strings.EqualFold(t.Name, name) })
}

var partitionSuffix = regexp.MustCompile(`^-\d+`)

// matchRenamed reports whether a directory with t's id is a missing partition under a longer name, such as
// "orders-0-stray". If so, it records the name in s.renamed.
func (s *survey) matchRenamed(t meta.Topic, name string) (bool, error) {
	tp, ok := parsePartition(t.Name + partitionSuffix.FindString(strings.TrimPrefix(name, t.Name)))
	if !ok || tp.Topic != t.Name || int(tp.Partition) >= t.Partitions || s.renamed[tp] != "" {
		return false, nil
	}
	if there, err := exists(s.FS, s.abs(datadir.Topics, tp.String())); there || err != nil {
		return false, err
	}
	s.renamed[tp] = name
	return true, nil
}

// createTopicOf creates the topic of a directory that the store does not know.
func (s *survey) createTopicOf(tp kafka.TopicPartition, id string) error {
	dir := s.abs(datadir.Topics, tp.String())
	if copied, err := exists(s.FS, dir+"/leader-epoch-checkpoint"); copied || err != nil {
		s.report(Finding{
			Damage: true, File: dir, Problem: "the directory is a Kafka broker's; use runnel import", Action: actionSetAside,
		})
		s.setAside(dir)
		return err
	}

	if !s.metaLost {
		s.loseMeta(s.abs(datadir.Meta), 0, fmt.Sprintf("the store is older than the log of %s", tp))
	}
	t := meta.Topic{Name: tp.Topic, ID: newID(), Partitions: int(tp.Partition) + 1, State: meta.Live}
	if parsed, err := meta.ParseTopicID(id); err == nil {
		t.ID = parsed
	}
	if !kafka.IsRunnelTopic(t.Name) { // its readers are lost with its settings, and the program's EnsureTopic may ask for DeleteFinished
		t.Config = map[string]string{broker.DeleteFinished: broker.Suspended}
	}
	s.report(Finding{
		Damage: true, TopicPartition: tp, File: dir, Problem: "the store does not know the topic " + t.Name,
		Action: "create it with default settings, and partitions up to the last that has a directory",
	})
	s.topics = append(s.topics, t)
	return s.store.PutTopic(t)
}
