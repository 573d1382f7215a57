package unwind

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// maxListed bounds the memory of an offsetList.
const maxListed = 4096

// offsetList is a set of offsets at which a table may have endings. Once it lists maxListed offsets, it stops listing them and includes
// all offsets from allFrom on. The zero value includes all offsets.
type offsetList struct {
	listed   []int64
	isListed map[int64]bool
	allFrom  int64 // ledger.Never: it has only those that are listed
}

func (l *offsetList) has(offset int64) bool { return offset >= l.allFrom || l.isListed[offset] }

func (l *offsetList) add(offset int64) {
	switch {
	case l.has(offset):
	case len(l.listed) >= maxListed:
		l.allFrom = offset
	default:
		if l.isListed == nil {
			l.isListed = map[int64]bool{}
		}
		l.listed = append(l.listed, offset)
		l.isListed[offset] = true
	}
}

// addAll adds the offsets of another list.
func (l *offsetList) addAll(other *offsetList) {
	l.allFrom = min(l.allFrom, other.allFrom)
	for _, offset := range other.listed {
		l.add(offset)
	}
}

// next returns the next ending at an offset of the list. It removes that offset, and the offsets without an ending that it has tried.
func (l *offsetList) next(t *jobtable.Table) (e jobtable.Ending, ok bool, err error) {
	for len(l.listed) > 0 && !ok {
		if e, ok, err = t.Ending(l.listed[0]); err != nil {
			return e, false, err
		}
		delete(l.isListed, l.listed[0])
		l.listed = l.listed[1:]
	}
	if len(l.listed) == 0 {
		l.listed = nil
		l.isListed = nil
	}
	if ok || l.allFrom == ledger.Never {
		return e, ok, nil
	}
	switch e, ok, err = t.EndingFrom(l.allFrom); {
	case ok:
		l.allFrom = e.Offset + 1
	case err == nil:
		l.allFrom = ledger.Never
	}
	return e, ok, err
}
