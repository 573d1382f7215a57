package wire

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Connections that send nothing, or do not authenticate, cannot keep clients out. Those in use are never displaced.
func TestUnusedConnectionsGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{MaxConnections: 3, Authenticate: func(_, _ string) bool { return true }})
		login := func(r *rig) {
			call[kmsg.Response](r.rawClient, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
			call[kmsg.Response](r.rawClient, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00a\x00b")})
		}
		login(r)
		silent, anonymous := r.another(), r.another()
		call[kmsg.Response](anonymous.rawClient, &kmsg.ApiVersionsRequest{})
		time.Sleep(time.Second)
		for _, unused := range []*rig{silent, anonymous} {
			login(r.another())
			kit.Eq(t, "closed after", unused.awaitClose(), 0)
		}
		time.Sleep(time.Second)
		_, err := r.s.Dial(t.Context(), "", "")
		kit.Eq(t, "fourth client refused", err != nil, true)
		r.put(sizedBatch(1), 0)
	})
}
