package install

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A program links the AWS SDK only if it imports stream/remote/bucket. The rules of package lint cannot see what another
// module imports.
func TestOnlyTheBucketLinksTheSDK(t *testing.T) {
	packages := run(t, root, "go", "list", "-f", "{{.ImportPath}} {{.Deps}}",
		"./stream/...", "./log/...", "./index/...", "./group/...", "./txn/...")
	var linking []string
	for line := range strings.Lines(packages) {
		if name, dependencies, _ := strings.Cut(line, " "); strings.Contains(dependencies, "github.com/aws/") {
			linking = append(linking, name)
		}
	}
	kit.Eq(t, "packages that link the SDK", linking, []string{module + "/stream/remote/bucket"})
}
