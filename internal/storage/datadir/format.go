package datadir

import "strings"

// The first lines of RUNNEL that this release reads. Format 1 becomes format 2 while the directory needs its journal. Format 3 allows
// pages in the job tables, and notes in their deltas. It keeps its number with and without a journal, and never falls.
const (
	FormatLine        = "runnel 1\n"
	journalFormatLine = "runnel 2\n"
	RaisedFormatLine  = "runnel 3\n"
)

// IsRaised reports whether a text of RUNNEL has format 3.
func IsRaised(runnel string) bool { return strings.HasPrefix(runnel, RaisedFormatLine) }

// Raised returns a text of RUNNEL in format 3. It returns any text other than one of format 1 or 2 unchanged.
func Raised(runnel string) string {
	for _, line := range []string{FormatLine, journalFormatLine} {
		if rest, ok := strings.CutPrefix(runnel, line); ok {
			return RaisedFormatLine + rest
		}
	}
	return runnel
}

// HasRaisedFormat reports whether the directory has format 3.
func (d Dir) HasRaisedFormat() (bool, error) {
	text, err := ReadText(d.FS, d.Part(FileRunnel))
	return IsRaised(text), err
}

// RaiseFormat durably gives the directory format 3. After an error it may have either format.
func (d Dir) RaiseFormat() error { return d.editRunnel(Raised) }
