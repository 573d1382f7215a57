package datadir

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// JournalFiles are the names of the journal's two files.
var JournalFiles = [2]string{"JOURNAL.0", "JOURNAL.1"}

// While a directory needs its journal, the second line of RUNNEL has the journal's id. Format 1 then becomes format 2, which versions
// without a journal refuse. The pattern accepts a 1 too, since one flipped bit makes that of a 3, and the journal must not be lost.
var journalLines = regexp.MustCompile(`^runnel [123]\njournal ([0-9a-f]{16})\n`)

// SplitJournal splits the text of RUNNEL into the id of the journal that it names, and the text without a journal. If the text names
// no journal, it returns 0 and the text unchanged.
func SplitJournal(text string) (id uint64, plain string) {
	found := journalLines.FindStringSubmatch(text)
	if found == nil {
		return 0, text
	}
	id, _ = strconv.ParseUint(found[1], 16, 64) // it has matched
	if IsRaised(text) {
		return id, RaisedFormatLine + text[len(found[0]):]
	}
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
	return d.editRunnel(func(text string) string {
		_, text = SplitJournal(text)
		if id == 0 {
			return text
		}
		format := journalFormatLine
		if IsRaised(text) {
			format = RaisedFormatLine
		}
		_, rest, _ := strings.Cut(text, "\n")
		return fmt.Sprintf("%sjournal %016x\n%s", format, id, rest)
	})
}
