package elected

import (
	"bytes"
	"encoding/hex"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Instances of any two versions can connect, and learn each other's version.
func TestPacketsKeepTheirBytes(t *testing.T) {
	out := outStream{next: 3}
	out.add(message{messageCall, 4, []byte("c")})
	kit.Eq(t, "bytes", hex.EncodeToString(out.take(7<<connPartitionShift | 2)[0].record("", 0).Value),
		"01"+"0007000000000002"+"0000000000000003"+"03"+"0000000000000004"+"00000001"+"63")

	kit.Eq(t, "hello", string(hello(0, 7, "id").body), "\x00\x01\x00\x07id")
	version, clientID := readHello([]byte("\x00\x01\x00\x63id"))
	kit.Eq(t, "version", version, 0x63)
	kit.Eq(t, "client", clientID, "id")
}

func TestLostAndRepeatedPackets(t *testing.T) {
	var out outStream
	var in inStream
	out.add(message{kind: messagePing})
	out.add(message{messageCall, 1, make([]byte, 2*packetBytes)})
	packets := out.take(1)
	kit.Eq(t, "messages", len(kit.Must(in.add(packets[0]))(t)), 1)
	kit.Eq(t, "repeated messages", len(kit.Must(in.add(packets[0]))(t)), 0)
	_, err := in.add(packets[2])
	kit.Eq(t, "error", err, errLostPacket)
}

// However a stream is cut, its messages and its rest are the stream.
func FuzzPackets(f *testing.F) {
	var sample outStream
	sample.add(hello(0, 2, "id"))
	sample.add(message{messageCall, 1, []byte("call")})
	f.Add(sample.unsent, uint8(4))
	f.Fuzz(func(t *testing.T, data []byte, size uint8) {
		decodePacket(data)
		var in inStream
		var again outStream
		for part := range slices.Chunk(data, int(size)+1) {
			sent := packet{packetData, 1, in.next, part}.record("", 0)
			for _, m := range kit.Must(in.add(decodePacket(sent.Value)))(t) {
				_, _ = readHello(m.body)
				again.add(m)
			}
		}
		kit.Eq(t, "the same bytes", bytes.Equal(append(again.unsent, in.incomplete...), data), true)
	})
}
