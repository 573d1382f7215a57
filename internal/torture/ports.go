package torture

import (
	"fmt"
	"net"
	"sync"
	"time"
)

// maxKeptPorts is the number of ports that stay bound after their instances, in a campaign.
const maxKeptPorts = 500

// ports keeps the ports of a campaign's instances bound after their servers have closed. Otherwise a client that a crashed instance has
// left behind could reach another run.
type ports struct {
	mu   sync.Mutex
	kept []*net.TCPListener // oldest first
}

// listen returns a listener on a free port of loopback, whose Close does not free the port.
func (p *ports) listen() (net.Listener, error) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, fmt.Errorf("listen on loopback: %w", err)
	}
	return keptListener{ln, p}, nil
}

// keep takes a listener whose server has closed, and frees the oldest port if there are too many.
func (p *ports) keep(ln *net.TCPListener) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.kept = append(p.kept, ln)
	if len(p.kept) > maxKeptPorts {
		_ = p.kept[0].Close() // nothing depends on it
		p.kept = p.kept[1:]
	}
}

// close frees all ports. Their servers have closed.
func (p *ports) close() {
	for _, ln := range p.kept {
		_ = ln.Close() // nothing depends on it
	}
}

// keptListener is a listener whose Close only ends Accept.
type keptListener struct {
	*net.TCPListener
	ports *ports
}

func (ln keptListener) Close() error {
	defer ln.ports.keep(ln.TCPListener)
	return ln.SetDeadline(time.Unix(1, 0))
}
