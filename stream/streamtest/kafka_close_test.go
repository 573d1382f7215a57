package streamtest_test

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// A request that is blocked in the application's code holds up the engine's Close no longer than CloseTimeout (F17).
func TestBlockedAuthenticateHoldsUpNoClose(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		reached := make(chan struct{}, 1)
		server := kit.Must(wire.Serve(eng, nil, &wire.Options{Authenticate: func(string, string) bool {
			select {
			case reached <- struct{}{}:
			default:
			}
			<-t.Context().Done()
			return true
		}}))(t)
		client := kit.Must(kgo.NewClient(kgo.SeedBrokers(server.Addr()), kgo.Dialer(server.Dial),
			kgo.SASL(plain.Auth{User: "ann", Pass: "secret"}.AsMechanism())))(t)
		defer client.Close()
		go client.Ping(t.Context())
		<-reached
		start := time.Now()
		kit.Check(t, eng.Close())
		kit.Eq(t, "Close took", time.Since(start), 30*time.Second)
	})
}
