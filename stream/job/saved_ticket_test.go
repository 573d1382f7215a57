package job

import (
	"testing"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// releasedTicket is the Ticket of release 4.
type releasedTicket struct {
	Topic     string
	Partition int32
	Offset    int64
	ID        string
	Duplicate bool
}

func FuzzSavedTicketsFitBothVersions(f *testing.F) {
	f.Add("order-1", "ship", int64(1700000000000), uint32(1<<32-1))
	f.Add("", "", int64(0), uint32(0))
	f.Add(`","Duplicate":true,"Kind":"$kind\`, `"OFFSEt":<1>`, int64(-1), uint32(1))
	f.Fuzz(func(t *testing.T, id, kind string, unixMilli int64, checksum uint32) {
		id, kind = string([]rune(id)), string([]rune(kind)) // JSON has no form for other bytes than UTF-8
		released := releasedTicket{Topic: "jobs", Partition: 2, Offset: 7, ID: id}
		ticket := Ticket{Ticket: stream.Ticket{
			Topic: "jobs", Partition: 2, Offset: 7, ID: id, Kind: kind, UnixMilli: unixMilli, Checksum: checksum,
		}}
		tickets := [2]Ticket{ticket, ticket}
		for _, encode := range []func(any) ([]byte, error){encode, encodeCompactly} {
			data := kit.Must(encode(&tickets))(t)
			kit.Eq(t, "tickets", kit.Must(decode[[2]Ticket](data, sameCode))(t), tickets)

			var got [2]releasedTicket
			kit.Check(t, usercode.DecodeStrictly(data, &got))
			kit.Eq(t, "tickets of 9c9eeab6", got, [2]releasedTicket{released, released})
		}
	})
}
