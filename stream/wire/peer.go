package wire

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
)

// Every user of a machine can connect to loopback, also one that may not read the data directory. So a server that nothing else guards
// asks the kernel for the user of each client's socket.

// socketInfo is what the kernel knows of a TCP socket. The zero value stands for one that does not exist.
type socketInfo struct {
	isListening, isConnection bool
	// isOpen is false once its process has closed the socket. The uid then means nothing, and is often 0.
	isOpen bool
	uid    int
}

// admitsAnyUser reports whether the program has opened its ports to other users, or has them log in.
func (o *Options) admitsAnyUser() bool {
	needsCertificate := o.TLS != nil && (o.TLS.ClientAuth == tls.RequireAndVerifyClientCert || o.TLS.ClientAuth == tls.RequireAnyClientCert)
	return o.AllowRemote || o.requiresLogin() || needsCertificate
}

// showsUsers reports whether the kernel tells the users of a listener's clients. It is decided once, by the listener's own socket, since
// a client could make the lookup of its own socket fail.
func showsUsers(ln net.Listener) bool {
	own, err := findSocket(addrPortOf(ln.Addr()), netip.AddrPort{})
	return err == nil && own.isListening
}

// addrPortOf returns the zero value unless a is a TCP address.
func addrPortOf(a net.Addr) netip.AddrPort {
	tcp, _ := a.(*net.TCPAddr)
	at := tcp.AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}

const otherUsersRemedy = "to let it in, require a login, or set wire.Options.AllowRemote; for runnel serve, pass --sasl-user or " +
	"--allow-remote"

// checkUser returns an error unless the client of nc is a process of root or of the server's user. The error is io.EOF if the client has
// gone without a request, which is no reason for a warning.
func checkUser(nc net.Conn) error {
	local, remote := addrPortOf(nc.LocalAddr()), addrPortOf(nc.RemoteAddr())
	client, err := findSocket(remote, local)
	switch {
	case err != nil:
		return fmt.Errorf("cannot find the client's user: %w", err)
	case !client.isConnection:
		if own, _ := findSocket(local, remote); !own.isConnection { // the client has reset the connection
			return io.EOF
		}
		return fmt.Errorf("the client is no known process of this machine, as when its address is translated; %s", otherUsersRemedy)
	case !client.isOpen:
		if n, _ := nc.Read(make([]byte, 1)); n == 0 { // this does not block, since the client can send nothing more
			return io.EOF
		}
		return fmt.Errorf("the client has closed its socket before its user was known, so its requests are dropped; %s", otherUsersRemedy)
	case client.uid != 0 && client.uid != os.Geteuid():
		return fmt.Errorf("the client runs as user %d, and the port admits only the server's user and root; %s", client.uid, otherUsersRemedy)
	}
	return nil
}
