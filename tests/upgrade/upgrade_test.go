//go:build linux

package upgrade

import (
	"flag"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
)

var (
	isWanted     = flag.Bool("upgrade", false, "run TestBesideTheRelease, which needs git, and for Kafka also Java and Maven")
	keepsLog     = flag.Bool("upgrade.log", false, "keep the output of the processes even if the test passes")
	kafkaVersion = flag.String("kafka.version", "", "the version of Kafka")
)

var scenarios = []struct {
	name string
	run  func(*site)
}{
	{"workflows", workflowsCrossVersions},
	{"state", releaseReadsNewState},
	{"announcement", releaseReadsAnnouncement},
	{"features", newFeaturesMeetReleasedKeeper},
	{"tools", toolsMeetReleasedKeeper},
	{"lookup", func(s *site) { savedValueCrossesVersions(s, "lookup") }},
	{"relay", func(s *site) { savedValueCrossesVersions(s, "relay") }},
}

func TestBesideTheRelease(t *testing.T) {
	if !*isWanted {
		t.Skip("it needs -upgrade")
	}
	programs := build(t)
	runScenarios := func(t *testing.T, kafka []string) {
		for _, scenario := range scenarios {
			t.Run(scenario.name, func(t *testing.T) { scenario.run(newSite(t, programs, kafka)) })
		}
	}
	t.Run("runnel", func(t *testing.T) { runScenarios(t, nil) })
	t.Run("kafka", func(t *testing.T) {
		kafka := kit.Must(realkafka.Start(t.Context(), realkafka.Options{Version: *kafkaVersion}))(t)
		t.Cleanup(func() { kit.Check(t, kafka.Close()) })
		runScenarios(t, kafka.Addrs)
	})
}
