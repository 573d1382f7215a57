//go:build !invariants && !sabotage

package journal

// The assertions need the build tag invariants.

func (j *Journal) assertMaySucceed(int, int64) {}
func (j *Journal) assertUnneeded(...int)       {}
