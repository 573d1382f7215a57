// Package object has the rules for the objects of a remote copy that all stores share: their names and their size. It also has what
// an engine and package bucket tell each other beyond remote.Store.
package object

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// MaxStoredBytes is the size of the largest object in a store: remote.MaxObjectBytes, and room for remote.Encrypt.
const MaxStoredBytes = 8<<20 + 1<<10

// maxNameBytes keeps each part of a name within what file systems allow.
const maxNameBytes = 255

// SealedMagic begins every object that remote.Encrypt has created.
const SealedMagic = "RNLX"

// IsSealed reports whether data begins like an object that remote.Encrypt has created.
func IsSealed(data []byte) bool { return bytes.HasPrefix(data, []byte(SealedMagic)) }

// IsName reports whether name consists of parts of lower-case letters, digits and "-", with one "/" between them. Such a
// name cannot lead out of a directory or a bucket's prefix.
func IsName(name string) bool {
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || strings.ContainsFunc(part, isForbidden) {
			return false
		}
	}
	return len(name) <= maxNameBytes
}

func isForbidden(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' }

// CheckName returns an error that matches ErrInvalidConfig unless IsName.
func CheckName(name string) error {
	if !IsName(name) {
		return fmt.Errorf(`%w: %.300q is not a valid name of an object: use up to %d of a-z, 0-9 and "-", with single "/" between parts`,
			kafka.ErrInvalidConfig, name, maxNameBytes)
	}
	return nil
}

// CheckNew returns an error that matches ErrInvalidConfig if a store must not create this object, since it could not be
// read again.
func CheckNew(name string, data []byte) error {
	if err := CheckName(name); err != nil {
		return err
	}
	if len(data) > MaxStoredBytes {
		return fmt.Errorf("%w: object %s has %d bytes, and the limit is %d",
			kafka.ErrInvalidConfig, name, len(data), MaxStoredBytes)
	}
	return nil
}

// CheckStoredSize returns an error that matches ErrCorrupt if an object in a store is too large to be read.
func CheckStoredSize(name string, size int64) error {
	if size > MaxStoredBytes {
		return fmt.Errorf("%w: object %s is larger than the %d bytes that an engine writes",
			kafka.ErrCorrupt, name, MaxStoredBytes)
	}
	return nil
}
