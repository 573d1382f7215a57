package replica

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/object"
)

// A listing does not show the archive tiers of Amazon's Intelligent-Tiering. It only tells which objects may be archived, and
// checking each of them takes a request. So these objects are checked in turns. The turns go by the wall clock, which a restart
// does not reset.
const (
	// checksPerAudit is the number of objects in doubt up to which each audit checks them all.
	checksPerAudit = 100
	// maxTurns is the most audits that it takes to check each object once, however many there are.
	maxTurns = 24
)

// doubts has the check of each needed object that may be archived although a listing does not show it.
type doubts map[objectID]object.ArchiveCheck

// inTurn returns the objects whose turn falls in the hours (after, upTo].
func (d doubts) inTurn(after, upTo int64) doubts {
	turns := int64(min((len(d)+checksPerAudit-1)/checksPerAudit, maxTurns))
	due := doubts{}
	for id, check := range d {
		hoursSinceTurn := ((upTo-id.Number)%turns + turns) % turns
		if hoursSinceTurn < max(upTo-after, 1) {
			due[id] = check
		}
	}
	return due
}

// tierChecks says which objects in doubt an audit has to ask for.
type tierChecks struct {
	checkedHour int64 // since 1970; the turns up to it are done
	isTurnOwed  bool
	areAllOwed  bool // after one was found, since objects of one age are archived together
}

func (t *tierChecks) areOwed() bool { return t.isTurnOwed || t.areAllOwed }

// checkTiers makes the checks that are due. After an error they remain due.
func (a *audit) checkTiers(all doubts) error {
	t := &a.tiers
	if t.isTurnOwed {
		hour := time.Now().Unix() / int64(auditInterval/time.Second)
		t.checkedHour = cmp.Or(t.checkedHour, hour-1)
		if err := a.findArchived(all.inTurn(t.checkedHour, hour)); err != nil {
			return err
		}
		t.checkedHour = hour
		t.isTurnOwed = false
	}
	if t.areAllOwed {
		if err := a.findArchived(all); err != nil {
			return err
		}
		t.areAllOwed = false
	}
	return nil
}

func (a *audit) findArchived(d doubts) error {
	ids := slices.SortedFunc(maps.Keys(d), objectID.compare)
	ids = slices.DeleteFunc(ids, func(id objectID) bool { return a.lost[id] })
	ask := func(ctx context.Context, id objectID) (bool, error) {
		return a.w.client.isArchived(ctx, id.name(), d[id])
	}
	return inOrder(a.w.working, ids, parallelIncrements, ask, func(id objectID, isArchived bool) error {
		if isArchived {
			a.tiers.areAllOwed = true
			a.noteLost(id, damaged(id.name(), "it is archived; turn off the archive tiers of the bucket's Intelligent-Tiering"))
		}
		return nil
	})
}
