package meta

import (
	"encoding/json"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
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
		testkit.Check(t, decodeGroup(testkit.Must(json.Marshal(group))(t), &g))
		testkit.Eq(t, "group", g, group)

		txn := Txn{Offsets: []TxnOffset{{Group: s + "g", Offset: 7, Metadata: s}}}
		var x Txn
		testkit.Check(t, decodeTxn(testkit.Must(json.Marshal(txn))(t), &x))
		testkit.Eq(t, "transaction", x, txn)
	})
}
