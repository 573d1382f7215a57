package state_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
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

// A replica that has missed a tombstone has a key too many. A standby reports that, pauses between its loads, and recovers by itself.
func TestStandbyWithAKeyTooMany(t *testing.T) {
	everywhere(t, func(r *rig) {
		owner := r.start(summing)
		setKey := func(value []byte) {
			streamtest.ProduceRecords(r, r.eng, stateTopic, stream.Record{Key: []byte(form.Key(form.KindTable, "sums", "gone")), Value: value})
			kit.Check(r, owner.Wait(r.Context(), r.send("ann", 1)))
		}
		r.settle()
		setKey(form.Entry{Due: form.Never, Listed: form.Never, Value: []byte("1")}.Encode())

		r.client = r.connect()
		standby := r.start(summing)
		kit.Advance(150 * time.Second)
		kit.Eq(r, "reports", r.log.Count("this instance cannot load the state"), 3)
		if r.broker != nil {
			kit.Says(r, r.metrics().Err, stream.ErrCorrupt, "make one of them its leader")
		}

		setKey(nil)
		standby.wantSums("ann:2")
		kit.Check(r, r.metrics().Err)
	})
}
