//go:build linux

package drivers

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// connectOver is connect with a link between the client and the engine.
func (w *world) connectOver(config slowlink.Config) *slowlink.Link {
	broker := streamtest.Kafka(w.t)
	w.eng = broker.Engine
	streamtest.CreateTopic(w.t, w.eng, topic, 1)
	link := slowlink.New(broker.Dial, config)
	w.t.Cleanup(link.Close)
	client := kit.Must(cluster.Connect(w.t.Context(), []string{broker.Addr}, &cluster.Options{Dial: link.Dial, Logger: discard}))(w.t)
	w.t.Cleanup(func() { _ = client.Close() })
	w.client = client
	return link
}

func TestRoundsFollowTheSpeedOfTheLink(t *testing.T) {
	const rows, rowBytes = 300, 4000
	for _, roundTrip := range []time.Duration{50 * time.Millisecond, 600 * time.Millisecond} {
		onSQLite(t, func(w *world) {
			link := w.connectOver(slowlink.Config{RoundTrip: roundTrip})
			w.start()
			defer w.stop()
			var all []string
			for _, step := range []struct {
				rate   int
				within time.Duration
			}{
				{10 * slowlink.Mbit, 3*time.Second + 60*roundTrip},
				{128 * slowlink.Kbit, 110*time.Second + 400*roundTrip},
				{slowlink.Mbit, 12*time.Second + 80*roundTrip},
			} {
				link.SetRate(step.rate)
				values := numbered(strings.Repeat("x", rowBytes), rows)
				all = append(all, values...)
				w.add(values...)
				start := time.Now()
				for w.count(pending) > 0 && time.Since(start) < time.Hour {
					time.Sleep(time.Second)
				}
				w.t.Logf("%v at %d bit/s and %v", time.Since(start), step.rate, roundTrip)
				w.atMost("the backlog", time.Since(start), step.within)
			}
			w.want(all...)
		})
	}
}

func TestRowThatIsTooLargeForTheLink(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.connectOver(slowlink.Config{Rate: 128 * slowlink.Kbit})
		defer w.stop()
		value := strings.Repeat("x", 250_000)
		w.add(value)
		w.start()
		time.Sleep(time.Minute)
		w.wantLogged("raise Config.Producer.TransactionTimeout")
		w.stop()
		w.config.Producer.TransactionTimeout = time.Minute
		w.start()
		time.Sleep(2 * time.Minute)
		w.want(value)
	})
}
