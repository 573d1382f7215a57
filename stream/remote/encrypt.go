package remote

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Encrypt returns a store that seals each object with AES-256-GCM before it reaches store. The names, sizes and times of
// objects are not hidden. An object that is moved to another name no longer opens.
//
// Each key is 32 random bytes, which Encrypt copies; another length is stream.ErrInvalidConfig. New objects are sealed
// with key, and Get also tries olderKeys. Objects are never sealed again, so an older key is needed for as long as the
// store has one that was created with it.
//
// An error of Get matches stream.ErrCorrupt if no key fits, or if the object is damaged or not sealed, and says which. It
// matches stream.ErrUnsupported if a later version of Runnel has sealed the object in another way.
func Encrypt(store Store, key []byte, olderKeys ...[]byte) (Store, error) {
	if store == nil {
		return nil, fmt.Errorf("%w: the store to encrypt is nil", kafka.ErrInvalidConfig)
	}
	e := &encrypted{Store: store}
	for i, key := range append([][]byte{key}, olderKeys...) {
		switch {
		case len(key) == keyBytes:
			e.keys = append(e.keys, bytes.Clone(key))
		case i == 0:
			return nil, fmt.Errorf("%w: the key has %d bytes, and needs %d", kafka.ErrInvalidConfig, len(key), keyBytes)
		default:
			return nil, fmt.Errorf("%w: older key %d has %d bytes, and needs %d", kafka.ErrInvalidConfig, i, len(key), keyBytes)
		}
	}
	return e, nil
}

// A sealed object is a header, then GCM's nonce, the ciphertext and the tag. The header's key check and CRC only serve to
// tell a wrong key from damage: the tag covers the header too. Later versions must keep the CRC where it is.
const (
	versionAt   = len(object.SealedMagic)
	saltAt      = versionAt + 1
	keyCheckAt  = saltAt + 32
	crcAt       = keyCheckAt + keyCheckBytes
	headerBytes = crcAt + 4

	sealVersion   = 1
	keyBytes      = 32
	keyCheckBytes = 8
	derivation    = "runnel remote object 1" // HKDF's info
)

type encrypted struct {
	Store
	keys [][]byte // the first encrypts new objects
}

// Format keeps the keys out of logs that print a store.
func (e *encrypted) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte("encrypted store")) }

func (e *encrypted) Create(ctx context.Context, name string, data []byte) error {
	header := make([]byte, headerBytes)
	copy(header, object.SealedMagic)
	header[versionAt] = sealVersion
	salt := header[saltAt:keyCheckAt]
	_, _ = rand.Read(salt) // It never fails.
	aead, keyCheck, err := derive(e.keys[0], salt)
	if err != nil {
		return err
	}
	copy(header[keyCheckAt:], keyCheck)
	binary.BigEndian.PutUint32(header[crcAt:], headerCRC(header))
	sealed := slices.Grow(header, len(data)+aead.Overhead())
	return e.Store.Create(ctx, name, aead.Seal(sealed, nil, data, additionalData(header, name)))
}

func (e *encrypted) Get(ctx context.Context, name string) ([]byte, error) {
	sealed, err := e.Store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	if err := checkHeader(name, sealed); err != nil {
		return nil, err
	}
	header, body := sealed[:headerBytes], sealed[headerBytes:]
	for _, key := range e.keys {
		aead, keyCheck, err := derive(key, header[saltAt:keyCheckAt])
		if err != nil {
			return nil, err
		}
		if subtle.ConstantTimeCompare(keyCheck, header[keyCheckAt:crcAt]) == 0 {
			continue
		}
		data, err := aead.Open(body[:0], nil, body, additionalData(header, name))
		if err != nil {
			return nil, fmt.Errorf("%w: encrypted object %s is damaged, or was created under another name",
				kafka.ErrCorrupt, name)
		}
		return data, nil
	}
	return nil, fmt.Errorf("%w: wrong key: object %s was encrypted with a key that was not given", kafka.ErrCorrupt, name)
}

func checkHeader(name string, sealed []byte) error {
	hasMagic := object.IsSealed(sealed)
	hasCRC := len(sealed) >= headerBytes && binary.BigEndian.Uint32(sealed[crcAt:]) == headerCRC(sealed)
	switch {
	case len(sealed) < versionAt:
		return fmt.Errorf("%w: object %s is damaged: it has only %d bytes", kafka.ErrCorrupt, name, len(sealed))
	case !hasMagic && !hasCRC:
		return fmt.Errorf("%w: object %s is not encrypted, but a key was given", kafka.ErrCorrupt, name)
	case !hasMagic || !hasCRC:
		return fmt.Errorf("%w: the header of encrypted object %s is damaged", kafka.ErrCorrupt, name)
	case sealed[versionAt] != sealVersion:
		return fmt.Errorf("%w: object %s has version %d of the encryption, which needs a later version of Runnel",
			kafka.ErrUnsupported, name, sealed[versionAt])
	}
	return nil
}

// headerCRC returns the checksum of a header. It leaves out the magic, so that a damaged magic can be told from an object that is not
// sealed.
func headerCRC(header []byte) uint32 {
	return crc32.Checksum(header[versionAt:crcAt], crc32.MakeTable(crc32.Castagnoli))
}

func additionalData(header []byte, name string) []byte { return slices.Concat(header, []byte(name)) }

// derive returns the cipher of one object. With a key for each, there is no limit on the number of objects.
func derive(key, salt []byte) (aead cipher.AEAD, keyCheck []byte, err error) {
	derived, err := hkdf.Key(sha256.New, key, salt, derivation, keyBytes+keyCheckBytes)
	if err != nil {
		return nil, nil, err
	}
	block, err := aes.NewCipher(derived[:keyBytes])
	if err != nil {
		return nil, nil, err
	}
	aead, err = cipher.NewGCMWithRandomNonce(block)
	return aead, derived[keyBytes:], err
}
