package tables

import (
	"testing"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// This is a stored form.
func TestFieldsOfAStoredCheckpoint(t *testing.T) {
	const stored = `{"format":1,"number":2,"id":3,"previous":5,"records":1,"digest":{"keys":2,"sum":7},` +
		`"fields":[{"kind":4,"name":"YWNjb3VudHM=","names":"ID,Lines,Lines.Count"},{"kind":6,"name":"/w==","names":"Total"}]}`
	c := kit.Must(form.ParseCheckpoint([]byte(stored)))(t)
	c = kit.Must(form.ParseCheckpoint(c.Encode()))(t)
	kit.Eq(t, "table", c.Fields.Of(form.KindTable, "accounts"), "ID,Lines,Lines.Count")
	kit.Eq(t, "timer", c.Fields.Of(form.KindTimer, "\xff"), "Total")
	kit.Eq(t, "window", c.Fields.Of(form.KindWindow, "accounts"), "")
}

// These are stored forms too.
func TestTimesOfAStoredState(t *testing.T) {
	c := kit.Must(form.ParseCheckpoint([]byte(`{"format":1,"clock":{"now":5,"last_record":9,"last_timestamp":7}}`)))(t)
	kit.Eq(t, "last timestamp", c.Clock.LastTimestamp, 7)
	p := kit.Must(form.ParsePosition([]byte(`{"offset":3,"topic_id":"01","newest":5,"has_times":true}`)))(t)
	kit.Eq(t, "has times", p.HasTimes, true)
}
