package cluster_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/cluster"
)

func TestThrottlingIsLogged(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		k.ControlKey(int16(kmsg.ListGroups), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
			resp.ThrottleMillis = 3
			return resp, nil, true
		})
		var log kit.Log
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		for range 3 {
			kit.Must(c.Admin().Groups(t.Context()))(t)
		}
		kit.Check(t, c.Close())
		kit.Contains(t, log.String(), "exceeds a quota", "delay=3ms")
		kit.Eq(t, "lines", strings.Count(log.String(), "quota"), 1)
	})
}
