package wire

import "net"

func newPipe(string) (client, server net.Conn) { return net.Pipe() }
