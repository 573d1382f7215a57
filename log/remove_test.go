package log

import (
	"bytes"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// names lists the partition's directory.
func (e *env) names() (all []string) {
	e.t.Helper()
	infos := kit.Must(e.fs.List(path.Join(e.dir, "topics", "t-0")))(e.t)
	for _, i := range infos {
		all = append(all, i.Name)
	}
	return all
}

// put creates a file in the partition's directory.
func (e *env) put(name, text string) {
	e.t.Helper()
	kit.Check(e.t, writeFile(e.fs, path.Join(e.dir, "topics", "t-0", name), []byte(text), false))
}

// severalSegments returns an environment whose log has been closed, and the names of its segments.
func severalSegments(t *testing.T) (*env, []string) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 4 << 10 }
	l := e.open()
	for i := range 100 {
		mustAppend(t, l, plain(val(i, 100)))
	}
	e.close(l)
	logs := e.list(".log")
	if len(logs) < 3 {
		t.Fatalf("segments %v", logs)
	}
	return e, logs
}

// A segment that a user has renamed to .cleaned is quarantined and reported, each time.
func TestCleanedWithoutItsSources(t *testing.T) {
	e, logs := severalSegments(t)
	dir := path.Join(e.dir, "topics", "t-0")
	var kept []string
	small := e.opts
	e.opts = func(o *Options) {
		small(o)
		o.Events.Quarantined = func(_ kafka.TopicPartition, _, to string, _ error) { kept = append(kept, to) }
	}
	var want [][]byte
	for range 2 {
		want = append(want, e.read(logs[0]))
		kit.Check(t, e.fs.Rename(path.Join(dir, logs[0]), path.Join(dir, logs[0]+".cleaned")))
		l := e.open()
		_, err := readAll(l, 0)
		if _, ok := errors.AsType[*kafka.CorruptError](err); !ok {
			t.Fatalf("reading what is missing: %v", err)
		}
		e.close(l)
		e.put(logs[0], "another") // the next to get that name
	}
	if len(kept) != 2 {
		t.Fatalf("in the quarantine are %v", kept)
	}
	for i, name := range kept {
		if got, err := readFile(e.fs, name); err != nil || !bytes.Equal(got, want[i]) {
			t.Errorf("%s holds %d bytes, want %d, error %v", name, len(got), len(want[i]), err)
		}
	}
}

// The output of an interrupted compaction is removed, even if retention has removed its first source segment.
func TestCleanedWhoseSourceHasExpired(t *testing.T) {
	e, logs := severalSegments(t)
	e.put(logs[0]+".cleaned", "half")
	e.cp.logStart, _, _ = parseName(logs[1])
	kit.Check(t, e.fs.Remove(path.Join(e.dir, "topics", "t-0", logs[0])))
	e.close(e.open())
	if slices.Contains(e.names(), logs[0]+".cleaned") {
		t.Errorf("left are %v", e.names())
	}
	if infos, err := e.fs.List(path.Join(e.dir, "quarantine")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("in the quarantine are %v, %v", infos, err)
	}
}

// Retention removes the files of a segment, and not a user's files of a similar name.
func TestRetentionLeavesForeignFiles(t *testing.T) {
	e, logs := severalSegments(t)
	foreign := []string{logs[0] + ".bak", strings.TrimSuffix(logs[0], ".log") + ".txt", "notes"}
	for _, name := range foreign {
		e.put(name, "mine")
	}
	l := e.open()
	if gone, err := l.Retain(Retention{Age: -1, Bytes: 0}); err != nil || gone.Segments == 0 {
		t.Fatalf("%+v, %v", gone, err)
	}
	e.close(l)
	for _, name := range foreign {
		if !slices.Contains(e.names(), name) {
			t.Errorf("%s is gone", name)
		}
	}
	if slices.Contains(e.names(), logs[0]) {
		t.Errorf("%s is left", logs[0])
	}
}

// Quarantine file names do not collide between two partitions of a topic with the longest name.
func TestQuarantineOfPartitionsOfALongName(t *testing.T) {
	names := map[string]bool{}
	for n := range int32(12) {
		l := &Log{
			o: Options{TopicPartition: kafka.TopicPartition{Topic: strings.Repeat("x", kafka.MaxTopicName), Partition: n}},
		}
		names[l.quarantineName(5, suffixLog)] = true
	}
	if len(names) != 12 {
		t.Errorf("12 partitions have %d names", len(names))
	}
}

// Remove removes the topic's log files, lists the rest, and can be repeated after any interruption. With another topic
// id, or none, it removes nothing.
func TestRemove(t *testing.T) {
	e, logs := severalSegments(t)
	dir, own := path.Join(e.dir, "topics", "t-0"), e.options().TopicID
	e.put("Thumbs.db", "pictures")
	e.put(logs[0]+".bak", "mine")
	kit.Check(t, e.fs.Mkdir(path.Join(dir, "@eaDir")))
	all := e.names()
	if _, err := Remove(e.fs, dir, strings.Repeat("B", 22)); !errors.Is(err, ErrStray) || !slices.Equal(e.names(), all) {
		t.Fatalf("of another topic: %v, left are %v", err, e.names())
	}
	metadata := string(e.read(fileMetadata))
	e.put(fileMetadata, "")
	if _, err := Remove(e.fs, dir, own); !errors.Is(err, ErrStray) || !slices.Equal(e.names(), all) {
		t.Fatalf("without an id: %v, left are %v", err, e.names())
	}
	e.put(fileMetadata, metadata)

	// One file cannot be removed: the others are, and partition.metadata stays.
	disk := errors.New("operation not permitted")
	left, err := Remove(refuses{e.fs, logs[1], disk}, dir, own)
	kit.Is(t, err, disk)
	foreign := []string{logs[0] + ".bak", "@eaDir", "Thumbs.db"}
	slices.Sort(foreign)
	want := append(slices.Clone(foreign), logs[1], fileMetadata)
	slices.Sort(want)
	slices.Sort(left)
	if !slices.Equal(left, foreign) || !slices.Equal(e.names(), want) {
		t.Fatalf("not its own are %v, left are %v", left, e.names())
	}
	for range 2 {
		if _, err := Remove(e.fs, dir, own); err != nil || !slices.Equal(e.names(), foreign) {
			t.Fatalf("%v, left are %v", err, e.names())
		}
	}
	if _, err := Remove(e.fs, dir+"x", own); !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
}

// refuses is a file system on which one file cannot be removed.
type refuses struct {
	vfs.FS
	name string
	err  error
}

func (r refuses) Remove(name string) error {
	if path.Base(name) == r.name {
		return r.err
	}
	return r.FS.Remove(name)
}

// A copy of another segment, named as a swap of the active one, does not replace it. (A8)
func TestForeignSwapOfTheActiveSegment(t *testing.T) {
	e, logs := severalSegments(t)
	active := logs[len(logs)-1]
	want := e.read(active)
	e.put(active+".swap", string(e.read(logs[0])))
	e.close(e.open())
	if !bytes.Equal(e.read(active), want) {
		t.Error("the active segment was changed")
	}
}
