package wire

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The manual lists exactly the APIs and versions that are advertised, and every setting that has no effect.
func TestDocumentedAPIs(t *testing.T) {
	page := string(kit.Must(os.ReadFile("../../docs/kafka/wire-differences.md"))(t))
	var want []string
	for _, a := range call[*kmsg.ApiVersionsResponse](connect(t, newServer(t, nil)), &kmsg.ApiVersionsRequest{}).ApiKeys {
		versions := strings.TrimSuffix(fmt.Sprintf("%d-%d", a.MinVersion, a.MaxVersion), "-0")
		want = append(want, strings.ToLower(fmt.Sprintf("| %d | %s | %s |", a.ApiKey, kmsg.NameForKey(a.ApiKey), versions)))
	}
	kit.Eq(t, "table", regexp.MustCompile(`(?m)^\| \d+ \| \w+ \| [\d-]+ \|`).FindAllString(strings.ToLower(page), -1), want)
	for _, name := range slices.Sorted(maps.Keys(topicSettings)) {
		if topicSettings[name].inert != nil && !strings.Contains(page, "`"+name+"`") {
			t.Errorf("%s is missing", name)
		}
	}
}
