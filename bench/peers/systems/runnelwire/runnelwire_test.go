package runnelwire

import (
	"os"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	ServeIfChild()
	os.Exit(m.Run())
}

// The rows of Kafka clients run and pass the verifier.
func TestClientRows(t *testing.T) {
	for _, key := range versus.TriedRows {
		system := versus.System{Suite: catalog.Clients, Open: OpenInMemory}
		if strings.HasPrefix(key, "clients/server/") {
			system.Open = OpenServer("written")
		}
		if strings.HasPrefix(key, "clients/") {
			t.Run(key, func(t *testing.T) { kit.Check(t, versus.Try(t.Context(), system, key, t.TempDir())) })
		}
	}
}
