package identity

import (
	"slices"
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

// Another release may repeat a call after a restore. It may also have its records in another order, with other due times.
func TestDerivedTokensNeverChange(t *testing.T) {
	headers := []kafka.Header{{Key: kafka.HeaderKind, Value: []byte("pay")}, {Key: kafka.HeaderJobID, Value: []byte("7")}}
	first := Deriver{Origin: "call"}
	tokens := []string{first.Token("t", []byte("k"), []byte("v"), headers), first.Token("t", []byte("k"), []byte("v"), headers)}
	kit.Eq(t, "tokens", tokens, []string{"XIFJHBAABUZISAXTFJDSKLAI2XBPJDQV", "FWZRQ3W327LTTO3Q6IG3J3UO2ROYA2XR"})

	again := Deriver{Origin: "call"}
	others := []string{
		again.Token("u", []byte("k"), []byte("v"), headers), again.Token("t", nil, []byte("v"), headers),
		again.Token("t", []byte("k"), nil, headers), again.Token("t", []byte("k"), []byte("v"), headers[:1]),
		again.Token("t", []byte("k"), []byte("v"), headers[1:]),
	}
	headers = append(headers, kafka.Header{Key: kafka.HeaderDue, Value: []byte("1")})
	kit.Eq(t, "token after other records", again.Token("t", []byte("k"), []byte("v"), headers), tokens[0])
	kit.Eq(t, "another record has it", slices.Contains(others, tokens[0]), false)
}
