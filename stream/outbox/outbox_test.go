package outbox

import (
	"math"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The tests that need a database are in the module stream/outbox/drivers.

func TestEveryCallReportsAnInvalidConfig(t *testing.T) {
	for text, c := range map[string]Config{
		"Dialect":          {Dialect: 2},
		"Name, ":           {Name: `a"; DROP TABLE b`},
		"Schema, ":         {Dialect: Postgres, Schema: `a"."b`},
		"SQLite has none":  {Schema: "shop"},
		"StatementTimeout": {StatementTimeout: -1},
		"Grace":            {Grace: -1},
		"Poll":             {Poll: -1},
		"Keep, -1ns":       {Keep: -1},
		"KeepOnce":         {KeepOnce: time.Hour},
		"TransactionalID":  {Producer: stream.ProducerConfig{TransactionalID: "mine"}},
		"Name and":         {Producer: stream.ProducerConfig{Name: "mine"}},
		"MaxMessageBytes":  {Producer: stream.ProducerConfig{MaxMessageBytes: 1000}},
	} {
		box := New(nil, c)
		kit.Eq(t, "schema", box.Schema(), "")
		_, _, statementErr := box.Statement()
		_, onceErr := box.Once(t.Context(), nil, &stream.Delivery{})
		for _, err := range []error{statementErr, onceErr, box.Add(t.Context(), nil), box.Run(t.Context(), nil)} {
			kit.Says(t, err, stream.ErrInvalidConfig, text)
		}
	}
	forEver := Config{Keep: math.MaxInt64}
	kit.Check(t, forEver.Validate())
}

func TestBadArgumentsAreErrors(t *testing.T) {
	box := New(nil, Config{})
	good := stream.Record{Topic: "mail"}
	for _, tc := range []struct {
		record stream.Record
		kind   error
	}{
		{stream.Record{}, stream.ErrInvalidTopic},
		{stream.Record{Topic: listTopic}, stream.ErrInvalidTopic},
		{stream.Record{Topic: "mail", Timestamp: time.UnixMilli(-1)}, stream.ErrInvalidRecord},
		{stream.Record{Topic: "mail", Timestamp: time.Unix(math.MaxInt64/500, 0)}, stream.ErrInvalidRecord},
		{stream.Record{Topic: "mail", Value: make([]byte, 1<<20)}, stream.ErrRecordTooLarge},
	} {
		kit.Says(t, box.Add(t.Context(), nil, good, tc.record), tc.kind, "record 1")
	}
	kit.Says(t, box.Add(t.Context(), nil, good), stream.ErrInvalidConfig, "transaction is nil")
	kit.Says(t, box.Run(t.Context(), nil), stream.ErrInvalidConfig, "needs a database")
	_, err := box.Once(t.Context(), nil, &stream.Delivery{})
	kit.Says(t, err, stream.ErrInvalidConfig, "transaction is nil")
	_, err = box.Once(t.Context(), nil, nil)
	kit.Says(t, err, stream.ErrInvalidRecord, "delivery is nil")
	_, _, err = box.Statement(make([]stream.Record, maxStatementRecords+1)...)
	kit.Says(t, err, stream.ErrInvalidConfig, "10001")
}
