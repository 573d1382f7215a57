//go:build unix

package install

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The examples that are servers do what their comments say, and stop in order without a data race.
func TestDemos(t *testing.T) {
	kit.LongOnly(t, "needs a C compiler for the race detector")
	bin, dir := t.TempDir(), t.TempDir()
	t.Setenv("CGO_ENABLED", "1")
	// The tags are those of the gate's other steps with the race detector, so that they share one build.
	run(t, root, "go", "build", "-race", "-tags", "invariants,pebblegozstd", "-buildvcs=false", "-o", bin,
		"./examples/broker", "./examples/device", "./examples/dashboard")

	broker := start(t, dir, filepath.Join(bin, "broker"), "-dir", "broker", "-addr", "127.0.0.1:0")
	address := "127.0.0.1:" + broker.await("127.0.0.1:")
	device := start(t, dir, filepath.Join(bin, "device"), "-dir", "gate", "-brokers", address)
	office := start(t, dir, filepath.Join(bin, "device"), "-office", "-brokers", address)
	office.await(`"gate" has had`)
	office.interrupt()
	device.interrupt()
	broker.interrupt()

	dashboard := start(t, dir, filepath.Join(bin, "dashboard"), "-listen", "127.0.0.1:0")
	words := strings.Fields(dashboard.await("open "))
	request := kit.Must(http.NewRequest("GET", words[0], nil))(t)
	request.SetBasicAuth("any", words[len(words)-1])
	response := kit.Must(http.DefaultClient.Do(request))(t)
	kit.Check(t, response.Body.Close())
	kit.Eq(t, "the status of the page", response.StatusCode, http.StatusOK)
	dashboard.interrupt()
}
