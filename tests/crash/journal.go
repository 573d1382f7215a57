package crash

import (
	"bytes"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
)

// smallJournalFile is a size in bytes at which the journal's files take turns every few rounds.
const smallJournalFile = 8 << 10

// sizeJournal gives the engines of an odd seed small journal files, until restore is called. The size is the same for
// the whole process, so no engine may be opening at either moment.
func sizeJournal(seed uint64) (restore func()) {
	before := broker.JournalFileBytes
	if seed%2 == 1 {
		broker.JournalFileBytes = smallJournalFile
	}
	return func() { broker.JournalFileBytes = before }
}

// journalPrefix starts the names of the journal's files.
const journalPrefix = "JOURNAL."

func isJournal(name string) bool { return strings.HasPrefix(path.Base(name), journalPrefix) }

// namesJournal reports whether the text of RUNNEL says that the directory needs its journal.
func namesJournal(text []byte) bool {
	return bytes.HasPrefix(text, []byte("runnel 2\n")) || bytes.HasPrefix(text, []byte("runnel 3\njournal "))
}

// needsJournal is namesJournal for a directory on a real disk.
func needsJournal(dir string) bool {
	text, err := os.ReadFile(filepath.Join(dir, kindRunnel))
	return err == nil && namesJournal(text)
}
