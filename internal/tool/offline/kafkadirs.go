package offline

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Source is a topic in a copy of a Kafka broker's files.
type Source struct {
	Topic      string // the name to import it under
	Partitions int    // at least one more than the last that was found
	id         string // Kafka's topic id; "" if no partition has one
	logs       map[int32]sourceLog
}

// A sourceLog is one partition of a Source.
type sourceLog struct {
	dir   string
	start int64 // from the broker's checkpoint; 0 without one
}

const fileLogStarts = "log-start-offset-checkpoint"

// FindSources returns the topics in dirs, sorted by name. Each of dirs is a partition's directory, or holds such directories. In the
// second case, FindSources skips Kafka's internal topics and directories that end in -delete, -future or -stray.
func FindSources(fsys vfs.FS, dirs []string) ([]*Source, error) {
	topics := map[string]*Source{}
	for _, dir := range dirs {
		parent, names, err := partitionDirs(fsys, path.Clean(dir))
		if err != nil {
			return nil, err
		}
		text, err := readFile(fsys, path.Join(parent, fileLogStarts))
		if err = ignoreMissing(err); err != nil {
			return nil, err
		}
		starts, err := parseLogStarts(string(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path.Join(parent, fileLogStarts), err)
		}

		for _, tp := range names {
			if topics[tp.Topic] == nil {
				topics[tp.Topic] = &Source{Topic: tp.Topic, logs: map[int32]sourceLog{}}
			}
			l := sourceLog{path.Join(parent, tp.String()), starts[tp]}
			if err := topics[tp.Topic].add(fsys, tp.Partition, l); err != nil {
				return nil, err
			}
		}
	}
	return slices.SortedFunc(maps.Values(topics), func(a, b *Source) int {
		return strings.Compare(a.Topic, b.Topic)
	}), nil
}

// add adds partition n. It refuses a second replica, and a partition of another topic of the same name.
func (s *Source) add(fsys vfs.FS, n int32, l sourceLog) error {
	if other, ok := s.logs[n]; ok && other.dir != l.dir {
		return fmt.Errorf("%s and %s are the same partition: name only one replica", other.dir, l.dir)
	}
	id, err := log.ReadTopicID(fsys, l.dir)
	if err == nil && s.id != "" && id != s.id {
		return fmt.Errorf("%s has topic id %s, but other partitions of %s have %s", l.dir, id, s.Topic, s.id)
	}
	s.id = max(s.id, id) // one of them is empty, or they are equal
	s.logs[n] = l
	s.Partitions = max(s.Partitions, int(n)+1)
	return ignoreMissing(err)
}

// partitionDirs returns the partitions that dir stands for, and the directory that holds them.
func partitionDirs(fsys vfs.FS, dir string) (parent string, tps []kafka.TopicPartition, err error) {
	infos, err := fsys.List(dir)
	if err != nil {
		return "", nil, err
	}
	for _, entry := range infos {
		if _, ok := parseFile(dir, entry); ok {
			tp, ok := parsePartition(path.Base(dir))
			if !ok {
				return "", nil, fmt.Errorf("%s holds segments, but is not named <topic>-<partition>", dir)
			}
			return path.Dir(dir), []kafka.TopicPartition{tp}, nil
		}
		if tp, ok := parsePartition(entry.Name); ok && !kafka.IsInternalTopic(tp.Topic) {
			info, err := fsys.Stat(path.Join(dir, entry.Name))
			if err != nil || info.Dir { // an error shows when it is read
				tps = append(tps, tp)
			}
		}
	}
	if len(tps) == 0 {
		return "", nil, fmt.Errorf("%s holds no segments and no directories named <topic>-<partition>", dir)
	}
	return dir, tps, nil
}

// parseLogStarts reads a broker's checkpoint: the version 0, a count, and that many lines of topic, partition, offset.
func parseLogStarts(text string) (map[kafka.TopicPartition]int64, error) {
	starts := map[kafka.TopicPartition]int64{}
	if strings.TrimSpace(text) == "" {
		return starts, nil
	}
	r := strings.NewReader(text)
	var version, count int
	if _, err := fmt.Fscan(r, &version, &count); err != nil || version != 0 {
		return nil, fmt.Errorf("%w: it does not begin with version 0 and a count", kafka.ErrCorrupt)
	}
	for i := range count {
		var tp kafka.TopicPartition
		var offset int64
		if _, err := fmt.Fscan(r, &tp.Topic, &tp.Partition, &offset); err != nil || offset < 0 {
			return nil, fmt.Errorf("%w: line %d is not a topic, a partition and an offset", kafka.ErrCorrupt, i+3)
		}
		starts[tp] = offset
	}
	return starts, nil
}
