//go:build !linux

package wire

import (
	"errors"
	"net/netip"
)

func findSocket(local, remote netip.AddrPort) (socketInfo, error) {
	return socketInfo{}, errors.ErrUnsupported
}
