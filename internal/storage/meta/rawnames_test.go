package meta

import (
	"encoding/json"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Every name in a group or a transaction is stored byte for byte, and no stored value makes the decoder panic.
func FuzzStoredNames(f *testing.F) {
	for _, s := range []string{"", "a", "\xff", "\ufffd\x00\xed\xa0\x80", `{"raw":{"leader":"/w==","x":null}}`} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		_, _ = decodeGroup([]byte(s), new(Group)), decodeTxn([]byte(s), new(Txn))

		group := Group{Type: s, Protocol: s + "p", Leader: s + "l", Generation: 3, Members: []GroupMember{
			{ID: s + "m", InstanceID: s + "i", ClientID: s + "c", Host: s + "h"}, {ID: "other"},
		}}
		var g Group
		kit.Check(t, decodeGroup(kit.Must(json.Marshal(group))(t), &g))
		kit.Eq(t, "group", g, group)

		txn := Txn{Offsets: []TxnOffset{{Group: s + "g", Offset: 7, Metadata: s}}}
		var x Txn
		kit.Check(t, decodeTxn(kit.Must(json.Marshal(txn))(t), &x))
		kit.Eq(t, "transaction", x, txn)
	})
}
