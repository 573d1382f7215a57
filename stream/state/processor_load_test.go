package state_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A load that waits behind an open transaction, such as one that a broker has left hanging, warns of that. It goes on once the
// transaction is aborted.
func TestLoadBehindAnOpenTransactionWarns(t *testing.T) {
	onEngine(t, func(r *rig) {
		first := r.start(summing)
		kit.Check(r, first.Wait(r.Context(), r.send("a", 1)))
		first.stop()
		hanging := r.begin()
		kit.Must(hanging.ProduceSync(r.Context(), &stream.Record{Topic: stateTopic, Key: []byte("any")}))(r)

		second := r.start(summing)
		kit.Advance(30 * time.Second)
		kit.Contains(r, r.log.String(), `level=WARN msg="processor's load does not advance`, "open transaction")
		kit.Check(r, hanging.Abort(r.Context()))
		kit.Check(r, second.Wait(r.Context(), r.send("a", 1)))
	})
}
