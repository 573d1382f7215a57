package vfs

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
)

// Place identifies a file on one machine. It tells the file from its snapshots, which keep the inode number, and often the host's
// name and id too. Each field is a digest, or "" if the system cannot tell.
type Place struct {
	Boot    string `json:"boot,omitempty"`    // of the file and the running kernel, which containers share
	Machine string `json:"machine,omitempty"` // of the file and the hardware, which outlasts a reboot
}

// Matches reports whether both are known to be the same file on the same machine.
func (p Place) Matches(other Place) bool {
	return (p.Boot != "" && p.Boot == other.Boot) || (p.Machine != "" && p.Machine == other.Machine)
}

// PlaceOf returns the place of a file.
func PlaceOf(fsys FS, name string) Place {
	switch t := tree(fsys).(type) {
	case *Sim:
		t.mu.Lock()
		defer t.mu.Unlock()
		return Place{Machine: fmt.Sprint("sim ", t.mu.machine)}
	case *memory:
		return Place{Machine: "memory"}
	}
	info, err := os.Stat(name)
	if err != nil {
		return Place{}
	}
	digest := func(host string) string {
		if host == "" {
			return ""
		}
		sum := sha256.Sum256(fmt.Appendln(nil, host, deviceOf(info), fileID(info), generation(name)))
		return hex.EncodeToString(sum[:12])
	}
	return Place{Boot: digest(bootID()), Machine: digest(machineID())}
}
