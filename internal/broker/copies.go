package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
)

// Copies describes the places that may hold records of the topic, and that CompactNow does not reach. It reads no records, so it names
// a place whether or not the place holds any. It also names places that it cannot inspect.
func (t *Topic) Copies() []string {
	copies := t.filesSetAside()
	if t.Settings().MinLag > 0 && slices.ContainsFunc(t.UsedPartitions(), (*Partition).hidesUncompacted) {
		copies = append(copies, "the records that DeleteRecords has hidden, until min.compaction.lag.ms has passed")
	}
	for _, q := range t.b.queues.QueuesOf(t.Name()) {
		name := kafka.Printable(q.Name())
		copies = append(copies, fmt.Sprintf("what the jobs of queue %s have saved: their ids, errors, steps and results", name))
		if settings, _ := q.Use(); settings.DeadLetter != "" {
			copies = append(copies, fmt.Sprintf("topic %s, which gets the dead letters of queue %s", settings.DeadLetter, name))
		}
	}
	if t.b.Remote.writer != nil {
		return append(copies, "the remote copy, for as long as it keeps its history and one more day, and standbys until they catch up")
	}
	lineage, err := t.b.meta.Lineage()
	if lineage.Prepared.Run != "" || err != nil {
		copies = append(copies, "the remote copy, which gets no changes while the directory is open without it")
	}
	return copies
}

// hidesUncompacted reports whether records before the log start may still be in a segment. If in doubt, it reports true.
func (p *Partition) hidesUncompacted() bool {
	f, err := p.Log()
	if err != nil {
		return true
	}
	cleaned, err := p.CleanerPoint()
	start, _, _ := f.Bounds()
	return err != nil || (start > 0 && cleaned <= start)
}

// filesSetAside returns the paths in the data directory that may hold records of the topic outside its logs.
func (t *Topic) filesSetAside() (names []string) {
	const shortenedFrom = 180 // a longer topic name may be truncated in a file's name
	ofTopic := func(name string) bool {
		prefix := t.Name() + "-"
		return strings.HasPrefix(name, prefix[:min(len(prefix), shortenedFrom)])
	}
	isNoLog := func(name string) bool {
		return ofTopic(name) && (strings.HasSuffix(name, suffixStray) || strings.HasSuffix(name, suffixDelete))
	}
	dir := t.b.o.dataDir()
	for _, place := range []struct {
		name     string
		selected func(entry string) bool // nil: the whole directory, unless it is empty
	}{
		{datadir.Topics, isNoLog}, {datadir.Quarantine, ofTopic}, {datadir.Repair, nil}, {datadir.Superseded, nil},
		{datadir.Extra, nil}, {datadir.Staging, nil}, {datadir.Pins, nil}, {datadir.RemotePins, nil},
	} {
		entries, err := dir.FS.List(dir.Join(place.name))
		isUnreadable := err != nil && !errors.Is(err, fs.ErrNotExist)
		if isUnreadable || (place.selected == nil && len(entries) > 0) {
			names = append(names, dir.Join(place.name))
		}
		for _, entry := range entries {
			if place.selected != nil && place.selected(entry.Name) {
				names = append(names, path.Join(dir.Join(place.name), entry.Name))
			}
		}
	}
	return names
}
