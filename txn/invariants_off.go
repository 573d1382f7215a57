//go:build !invariants && !sabotage

package txn

import "github.com/runnelmq/runnel/internal/storage/meta"

// The assertions need the build tag invariants.

func (t *txn) assertMayWrite(meta.Txn, int, bool) {}
func (t *txn) assertDecided()                     {}
