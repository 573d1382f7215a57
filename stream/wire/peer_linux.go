package wire

import (
	"encoding/binary"
	"errors"
	"math"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// The structs of sock_diag(7). Ports and addresses are big-endian, and the other numbers native.
type (
	diagSocketID struct {
		LocalPort, RemotePort [2]byte
		Local, Remote         [16]byte
		Interface             uint32
		Cookie                uint64
	}
	diagRequest struct {
		Header           unix.NlMsghdr
		Family, Protocol uint8
		_                [2]byte // extensions and padding
		States           uint32
		ID               diagSocketID
	}
	diagResponse struct {
		Family, State, Timer, Retransmits uint8
		ID                                diagSocketID
		Expires, ReadQueue, WriteQueue    uint32
		UID, Inode                        uint32
	}
)

const (
	anyCookie   = math.MaxUint64 // INET_DIAG_NOCOOKIE
	stateListen = 10             // TCP_LISTEN
)

// findSocket looks up a TCP socket of this network namespace by its addresses. If there is no such connection, the kernel returns the
// socket that listens at local, if any. The cost does not depend on the number of sockets, unlike that of /proc/net/tcp.
func findSocket(local, remote netip.AddrPort) (socketInfo, error) {
	if !local.IsValid() {
		return socketInfo{}, nil
	}
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return socketInfo{}, os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	if err := unix.Sendto(fd, encodeDiagRequest(local, remote), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return socketInfo{}, os.NewSyscallError("sendto", err)
	}
	response := make([]byte, 1024) // the kernel has answered before Sendto returns
	n, err := unix.Read(fd, response)
	if err != nil {
		return socketInfo{}, os.NewSyscallError("read", err)
	}
	info, err := decodeDiagResponse(response[:n])
	if errors.Is(err, unix.ENOENT) {
		return socketInfo{}, nil
	}
	return info, err
}

func encodeDiagRequest(local, remote netip.AddrPort) []byte {
	r := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, States: math.MaxUint32, ID: diagSocketID{Cookie: anyCookie}}
	r.Header = unix.NlMsghdr{Len: uint32(binary.Size(r)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if local.Addr().Is4() {
		r.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(r.ID.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(r.ID.RemotePort[:], remote.Port())
	copy(r.ID.Local[:], local.Addr().AsSlice())
	copy(r.ID.Remote[:], remote.Addr().AsSlice())
	encoded, _ := binary.Append(nil, binary.NativeEndian, r) // all fields have a fixed size
	return encoded
}

func decodeDiagResponse(b []byte) (socketInfo, error) {
	var header unix.NlMsghdr
	n, err := binary.Decode(b, binary.NativeEndian, &header)
	if err != nil {
		return socketInfo{}, err
	}
	if header.Type == unix.NLMSG_ERROR {
		var negated int32
		_, err := binary.Decode(b[n:], binary.NativeEndian, &negated)
		return socketInfo{}, errors.Join(err, os.NewSyscallError("sock_diag", unix.Errno(-negated)))
	}
	var r diagResponse
	_, err = binary.Decode(b[n:], binary.NativeEndian, &r)
	isListening := r.State == stateListen
	return socketInfo{isListening: isListening, isConnection: !isListening, isOpen: r.Inode != 0, uid: int(r.UID)}, err
}
