package datadir

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

const (
	journalLine = "journal 8000000000000001\n"
	otherLines  = "id 4249b135c0cef548d156d238f6af4039\nmeta made\n"
)

func dirWith(t *testing.T, runnel string) Dir {
	d := Dir{FS: vfs.NewSim(1), Path: "/data"}
	kit.Check(t, MkdirAll(d.FS, d.Path))
	kit.Check(t, d.ReplaceRunnel(runnel))
	return d
}

func TestFormatAndJournalAreIndependent(t *testing.T) {
	d := dirWith(t, "runnel 1\n"+otherLines)
	want := func(text string, journal uint64) {
		t.Helper()
		kit.Eq(t, "RUNNEL", kit.Must(ReadText(d.FS, d.Join(FileRunnel)))(t), text+otherLines)
		kit.Eq(t, "journal", kit.Must(d.Journal())(t), journal)
		kit.Eq(t, "made", kit.Must(d.IsMade())(t), true)
	}
	const id = 1<<63 | 1
	kit.Check(t, d.SetJournal(id))
	want("runnel 2\n"+journalLine, id)
	kit.Check(t, d.RaiseFormat())
	want("runnel 3\n"+journalLine, id)
	kit.Check(t, d.SetJournal(0))
	want("runnel 3\n", 0)
	kit.Check(t, d.SetJournal(id))
	want("runnel 3\n"+journalLine, id)
}

// No flipped bit makes a directory of format 3 open without its journal.
func TestDamageDoesNotHideTheJournal(t *testing.T) {
	const head = "runnel 3\n" + journalLine
	for bit := range 8 * len(head) {
		text := []byte(head + otherLines)
		text[bit/8] ^= 1 << (bit % 8)
		d := dirWith(t, string(text))
		if _, err := d.IsMade(); err == nil && kit.Must(d.Journal())(t) == 0 {
			t.Errorf("%q opens without a journal", text)
		}
	}
}

func TestLaterFormat(t *testing.T) {
	for _, head := range []string{"runnel 4\n", "runnel 4\n" + journalLine, "runnel 30\n"} {
		_, err := dirWith(t, head+otherLines).EnsureRunnel()
		kit.Is(t, err, kafka.ErrUnsupported)
	}
}
