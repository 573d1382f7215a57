package crash

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/storedflows"
)

// oldSagas names the directory of a killed engine with rounds, verdicts on undos, and messages that start or have killed jobs. Its first
// archive has the number firstWithSagas.
const (
	oldSagas       = "sagas"
	firstWithSagas = 17
)

func makeOldSagasDir(t *testing.T, dir string) { makeFlowsDir(t, dir, storedflows.FillSagas) }

func openOldSagas(t *testing.T, dir string) { openFlowsDir(t, dir, storedflows.CheckSagas) }
