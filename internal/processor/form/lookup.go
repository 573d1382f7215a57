package form

import "encoding/binary"

// This file has the records of the cache of the lookups. It is built at each start, so they may change.

// LookupKey returns the key under which the cache of the lookups stores a topic's key.
func LookupKey(topic, key string) string { return Key(KindTable, topic, key) }

// LookupEntry is a lookup's value, and where it is from.
type LookupEntry struct {
	Partition int32
	// Timestamp is the latest that the key has had in that partition.
	Timestamp int64
	Value     []byte
}

const lookupHeader = 4 + 8

// Encode returns the entry in memory of its own.
func (e LookupEntry) Encode() []byte {
	encoded := make([]byte, 0, lookupHeader+len(e.Value))
	encoded = binary.BigEndian.AppendUint32(encoded, uint32(e.Partition))
	encoded = binary.BigEndian.AppendUint64(encoded, uint64(e.Timestamp))
	return append(encoded, e.Value...)
}

// DecodeLookupEntry undoes Encode, and takes nothing else. The result's Value aliases encoded.
func DecodeLookupEntry(encoded []byte) LookupEntry {
	return LookupEntry{int32(binary.BigEndian.Uint32(encoded)), int64(binary.BigEndian.Uint64(encoded[4:])), encoded[lookupHeader:]}
}
