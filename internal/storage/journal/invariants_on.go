//go:build invariants || sabotage

package journal

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/base/sabotage"
)

// These functions panic if an invariant of the package doc is broken. mu is held.

// assertMaySucceed checks a sync group that has been synced at a position of a file. turn is held too.
func (j *Journal) assertMaySucceed(file int, pos int64) {
	if !j.named {
		panic("journal: a sync group succeeds, and RUNNEL does not name the journal")
	}
	if durable := j.mu.generations[file].durable; pos != durable {
		panic(fmt.Sprintf("journal: a sync group succeeds at %d of file %d, which is durable up to %d", pos, file, durable))
	}
	if first := j.mu.unwritten[0]; first.file != file || first.pos != pos {
		panic(fmt.Sprintf("journal: a sync group succeeds before an earlier one at %d of file %d", first.pos, first.file))
	}
}

// assertUnneeded checks the files that are about to be overwritten, or have been removed.
func (j *Journal) assertUnneeded(files ...int) {
	if sabotage.On(sabotage.JournalFreedEarly) {
		return // the crash tests have to find that by themselves
	}
	for _, file := range files {
		if n := j.mu.generations[file].refs; n != 0 {
			panic(fmt.Sprintf("journal: file %d is given up while %d writers rely on it", file, n))
		}
	}
}
