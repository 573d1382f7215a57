package job

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Releases 5 to 8 have stored tickets in this form.
const savedTicketForm = `{"TOPIC":%s,"OFFSET":%d,"OFFSEt":%d,"Topic":"jobs","Partition":2,"Offset":7,"ID":%s,"Duplicate":false}`

func FuzzSavedTickets(f *testing.F) {
	f.Add("order-1", "ship", int64(1700000000000), uint32(1<<32-1))
	f.Add("", "", int64(0), uint32(0))
	f.Add(`","Duplicate":true,"Kind":"$kind\`, `"OFFSEt":<1>`, int64(-1), uint32(1))
	f.Fuzz(func(t *testing.T, id, kind string, unixMilli int64, checksum uint32) {
		id, kind = string([]rune(id)), string([]rune(kind)) // JSON has no form for other bytes than UTF-8
		ticket := Ticket{
			Topic: "jobs", Partition: 2, Offset: 7, ID: id, Kind: kind, UnixMilli: unixMilli, Checksum: checksum}
		plain := kit.Must(exactjson.Encode(ticket))(t)
		kit.Eq(t, "the form that is written", string(kit.Must(encode(&ticket))(t)), string(plain))

		saved := fmt.Sprintf(savedTicketForm, kit.Must(json.Marshal(kind))(t), unixMilli, checksum, kit.Must(json.Marshal(id))(t))
		all := fmt.Appendf(nil, "[%s,%s,%s]", saved, plain, saved)
		kit.Eq(t, "tickets", kit.Must(decode[[3]Ticket](all, sameCode))(t), [3]Ticket{ticket, ticket, ticket})
	})
}
