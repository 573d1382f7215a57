package remote

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The sample was sealed by the first version. It must stay readable, so never replace it.
const (
	sampleFile = "testdata/sealed-1"
	sampleName = "increments/00000000000000000001"
	sampleText = "What was sealed once can be opened by every later version."
)

var (
	sampleKey = []byte("0123456789abcdef0123456789abcdef")
	otherKey  = bytes.Repeat([]byte{7}, 32)
)

// slot is a store that has the same object under every name.
type slot struct {
	Store
	data []byte
}

func (s *slot) Create(_ context.Context, _ string, data []byte) error {
	s.data = bytes.Clone(data)
	return nil
}

func (s *slot) Get(context.Context, string) ([]byte, error) { return bytes.Clone(s.data), nil }

func open(t *testing.T, name string, sealed, key []byte, olderKeys ...[]byte) (string, error) {
	data, err := kit.Must(Encrypt(&slot{data: sealed}, key, olderKeys...))(t).Get(t.Context(), name)
	return string(data), err
}

func TestEncryptOpensTheSample(t *testing.T) {
	sample := kit.Must(os.ReadFile(sampleFile))(t)
	kit.Eq(t, "with the key", kit.Must(open(t, sampleName, sample, sampleKey))(t), sampleText)
	kit.Eq(t, "with an older key", kit.Must(open(t, sampleName, sample, otherKey, otherKey, sampleKey))(t), sampleText)
}

func TestEncryptSealsWithTheFirstKey(t *testing.T) {
	inner := &slot{}
	key := bytes.Clone(sampleKey)
	store := kit.Must(Encrypt(inner, key, otherKey))(t)
	clear(key)
	kit.Check(t, store.Create(t.Context(), "a", []byte(sampleText)))
	first := inner.data
	kit.Check(t, store.Create(t.Context(), "a", []byte(sampleText)))

	kit.Eq(t, "text", kit.Must(open(t, "a", first, sampleKey))(t), sampleText)
	kit.Eq(t, "the text shows", bytes.Contains(first, []byte("sealed")), false)
	kit.Eq(t, "the salt repeats", bytes.Equal(first[saltAt:keyCheckAt], inner.data[saltAt:keyCheckAt]), false)
	kit.Eq(t, "the largest object fits", MaxObjectBytes+len(first)-len(sampleText) <= object.MaxStoredBytes, true)
	kit.Eq(t, "printed", fmt.Sprintf("%+v, %#v", store, store), "encrypted store, encrypted store")
}

func TestEncryptNamesTheCause(t *testing.T) {
	sample := kit.Must(os.ReadFile(sampleFile))(t)
	_, err := open(t, sampleName, sample, otherKey)
	kit.Says(t, err, kafka.ErrCorrupt, "wrong key")
	_, err = open(t, "increments/2", sample, sampleKey)
	kit.Says(t, err, kafka.ErrCorrupt, "another name")
	_, err = open(t, sampleName, []byte(sampleText), sampleKey)
	kit.Says(t, err, kafka.ErrCorrupt, "not encrypted")
	for i := range sample {
		flipped := bytes.Clone(sample)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{flipped, sample[:i]} {
			_, err = open(t, sampleName, damaged, sampleKey)
			kit.Says(t, err, kafka.ErrCorrupt, "is damaged")
		}
	}

	sample[versionAt]++
	binary.BigEndian.PutUint32(sample[crcAt:], headerCRC(sample))
	_, err = open(t, sampleName, sample, sampleKey)
	kit.Says(t, err, kafka.ErrUnsupported, "version 2")
}

func TestEncryptRefusesBadArguments(t *testing.T) {
	_, err := Encrypt(&slot{}, sampleKey[:16])
	kit.Says(t, err, kafka.ErrInvalidConfig, "the key has 16 bytes")
	_, err = Encrypt(&slot{}, sampleKey, otherKey, nil)
	kit.Says(t, err, kafka.ErrInvalidConfig, "older key 2 has 0 bytes")
	_, err = Encrypt(nil, sampleKey)
	kit.Says(t, err, kafka.ErrInvalidConfig, "is nil")
}

// No bytes but the sample's open, even with a right CRC, and any bytes can be sealed and opened again.
func FuzzSealedObject(f *testing.F) {
	sample := kit.Must(os.ReadFile(sampleFile))(f)
	f.Add(sample, false)
	f.Add(sample[:headerBytes], true)
	f.Fuzz(func(t *testing.T, input []byte, mendCRC bool) {
		data := bytes.Clone(input)
		if mendCRC && len(data) >= headerBytes {
			binary.BigEndian.PutUint32(data[crcAt:], headerCRC(data))
		}
		_, err := open(t, sampleName, data, sampleKey)
		refused := errors.Is(err, kafka.ErrCorrupt) || errors.Is(err, kafka.ErrUnsupported)
		kit.Eq(t, "refused", refused, !bytes.Equal(data, sample))

		store := kit.Must(Encrypt(&slot{}, sampleKey))(t)
		kit.Check(t, store.Create(t.Context(), "a", data))
		kit.Eq(t, "opened", kit.Must(store.Get(t.Context(), "a"))(t), data)
	})
}
