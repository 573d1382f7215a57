package member

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each stored setting has a rule, so that the order in which workers come does not matter. Two dead-letter topics are the exception.
func TestEachSettingCombines(t *testing.T) {
	for _, s := range meta.QueueSettings {
		var unset, set wish
		s.Set(&set, 1, "dead")
		kit.Eq(t, s.Name, unset.with(set), set.with(unset))
	}
}
