package elected

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// A connection is two streams of messages. Each stream is cut into numbered packets, which are the values of records. So many
// small messages share a record, a large one fits any topic, and both ends notice a record that the cluster has lost.
//
//	packet: kind u8, connection u64, number i64, bytes
//	message: kind u8, id u64, length u32, bytes
//
// Both ends ignore kinds that they do not know. The numbers are sent.
const (
	packetData  byte = 1 // the one with the number 0 opens a connection
	packetClose byte = 2 // a keeper's has its term as the number
	// A new keeper sends this to all partitions, with its term as the number. It closes all other connections.
	packetAnnounce byte = 3

	messageHello  byte = 1 // keeper.FirstVersion and the sender's version as i16, and the client's id; the keeper's id is its term
	messagePing   byte = 2
	messageCall   byte = 3 // or its reply
	messageCancel byte = 4
	messageBusy   byte = 5 // in place of a reply: the keeper has not begun the call, which can be repeated
	messageRefuse byte = 6 // in place of a reply: the text says why the keeper does not understand the call
)

const (
	packetHeader  = 17
	messageHeader = 13
	// packetBytes takes a second at 128 kbit/s, so a packet arrives within maxSilence even if it has to share such a link.
	packetBytes = 16 << 10
	// maxCallBytes is Kafka's default limit for a request.
	maxCallBytes = 100 << 20
)

// connID is random, except for its upper 16 bits, which name the partition of the replies.
type connID uint64

const connPartitionShift = 48

func (id connID) partition() int32 { return int32(id >> connPartitionShift) }

type packet struct {
	kind   byte
	conn   connID
	number int64
	bytes  []byte
}

func (s packet) record(topic string, partition int32) stream.Record {
	value := append(make([]byte, 0, packetHeader+len(s.bytes)), s.kind)
	value = binary.BigEndian.AppendUint64(value, uint64(s.conn))
	value = binary.BigEndian.AppendUint64(value, uint64(s.number))
	return stream.Record{Topic: topic, Partition: partition, Value: append(value, s.bytes...)}
}

// decodePacket returns the zero packet for a value that is none. The result shares the value's bytes.
func decodePacket(value []byte) packet {
	if len(value) < packetHeader {
		return packet{}
	}
	return packet{
		kind: value[0], conn: connID(binary.BigEndian.Uint64(value[1:])), number: int64(binary.BigEndian.Uint64(value[9:])),
		bytes: value[packetHeader:],
	}
}

type message struct {
	kind byte
	id   int64
	body []byte
}

func hello(id int64, version int16, clientID string) message {
	body := binary.BigEndian.AppendUint16(nil, uint16(keeper.FirstVersion))
	body = binary.BigEndian.AppendUint16(body, uint16(version))
	return message{messageHello, id, append(body, clientID...)}
}

// readHello returns the version 0, which no peer has, for a message that is too short.
func readHello(body []byte) (version int16, clientID string) {
	const versionBytes, maxClientID = 4, 255
	if len(body) < versionBytes {
		return 0, ""
	}
	return int16(binary.BigEndian.Uint16(body[2:])), string(body[versionBytes:min(len(body), versionBytes+maxClientID)])
}

// outStream collects messages.
type outStream struct {
	next   int64
	unsent []byte
}

func (o *outStream) add(m message) {
	o.unsent = binary.BigEndian.AppendUint64(append(o.unsent, m.kind), uint64(m.id))
	o.unsent = binary.BigEndian.AppendUint32(o.unsent, uint32(len(m.body)))
	o.unsent = append(o.unsent, m.body...)
}

// take returns the packets of all messages so far.
func (o *outStream) take(conn connID) (packets []packet) {
	for part := range slices.Chunk(o.unsent, packetBytes) {
		packets = append(packets, packet{packetData, conn, o.next, part})
		o.next++
	}
	o.unsent = nil
	return packets
}

// inStream joins packets.
type inStream struct {
	next       int64
	incomplete []byte
}

var errLostPacket = errors.New("the cluster has lost a part of a call or a reply")

// add returns the messages that a packet completes. They belong to the caller.
func (in *inStream) add(s packet) (messages []message, _ error) {
	if s.number < in.next {
		return nil, nil
	}
	if s.number > in.next {
		return nil, errLostPacket
	}
	in.next++
	rest := append(in.incomplete, s.bytes...)
	for len(rest) >= messageHeader {
		end := messageHeader + int64(binary.BigEndian.Uint32(rest[9:]))
		if end > int64(len(rest)) {
			break
		}
		messages = append(messages, message{rest[0], int64(binary.BigEndian.Uint64(rest[1:])), bytes.Clone(rest[messageHeader:end])})
		rest = rest[end:]
	}
	if len(messages) > 0 {
		rest = bytes.Clone(rest) // a large message must not stay in memory
	}
	in.incomplete = rest
	return messages, nil
}
