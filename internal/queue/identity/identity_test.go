package identity

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Databases and other services have stored these texts.
func TestNamesAndTokensNeverChange(t *testing.T) {
	tp := kafka.TopicPartition{Topic: "mail", Partition: 1}
	plain := Of(tp, 9, 1000, []byte("k"), []byte("v"), nil)
	kit.Eq(t, "name", plain.Name(), "mail 1 9 1000")
	kit.Eq(t, "token", plain.Token("jobs"), "XCIPSQVN2EDOVCYIUL2DLV66MLRZAM4W")

	const token = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
	row := Of(tp, 9, 1000, nil, nil, []kafka.Header{{Key: kafka.HeaderOutbox, Value: []byte(token)}})
	kit.Eq(t, "name of a row", row.Name(), "mail "+token)
	kit.Eq(t, "token of a row", row.Token("jobs"), "VOCYS5OQD22TZQN3UQTG7EP5AWQZTXKG")
}

func TestChecksumTellsKeyFromValue(t *testing.T) {
	if Checksum([]byte("ab"), []byte("c")) == Checksum([]byte("a"), []byte("bc")) {
		t.Fatal("two records have one checksum")
	}
	kit.Eq(t, "checksum of an empty record", Checksum(nil, nil), 1)
}
