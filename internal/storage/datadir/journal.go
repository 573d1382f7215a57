package datadir

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// JournalFiles are the names of the journal's two files.
var JournalFiles = [2]string{"JOURNAL.0", "JOURNAL.1"}

// While a directory needs its journal, RUNNEL has format 2: the line of the format, a line with the journal's id, and
// then the other lines of format 1. Versions without a journal refuse it.
const journalFormatLine = "runnel 2\n"

var journalLines = regexp.MustCompile(`^runnel 2\njournal ([0-9a-f]{16})\n`)

// SplitJournal splits the text of RUNNEL into the id of the journal that it names, and the text in format 1. If the text names no
// journal, it returns 0 and the text unchanged.
func SplitJournal(text string) (id uint64, plain string) {
	found := journalLines.FindStringSubmatch(text)
	if found == nil {
		return 0, text
	}
	id, _ = strconv.ParseUint(found[1], 16, 64) // it has matched
	return id, FormatLine + text[len(found[0]):]
}

// Journal returns the id of the journal that the directory needs, or 0.
func (d Dir) Journal() (uint64, error) {
	text, err := ReadText(d.FS, d.Part(FileRunnel))
	id, _ := SplitJournal(text)
	return id, err
}

// SetJournal durably names the journal that the directory needs, or none for 0.
func (d Dir) SetJournal(id uint64) error {
	text, err := ReadText(d.FS, d.Join(FileRunnel))
	if err != nil {
		return err
	}
	_, text = SplitJournal(text)
	if id != 0 {
		text = fmt.Sprintf("%sjournal %016x\n%s", journalFormatLine, id, strings.TrimPrefix(text, FormatLine))
	}
	return d.ReplaceRunnel(text)
}
