package interop

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

var withMinIO = flag.Bool("minio", false, "run the takeovers of a remote copy; needs minio on the PATH")

// platform runs the command runnel without a lasting disk, beside MinIO.
type platform struct {
	binary string
	minio  *realminio.Server
}

func newPlatform(t *testing.T) *platform {
	if !*withMinIO {
		t.Skip("needs -minio")
	}
	p := &platform{binary: filepath.Join(t.TempDir(), "runnel")}
	runCommand(t, "go", "build", "-C", "../../..", "-o", p.binary, "./cmd/runnel")
	p.minio = kit.Must(realminio.Start(t.Context()))(t)
	t.Cleanup(func() { kit.Check(t, p.minio.Close()) })
	return p
}

// deployment is a series of instances of runnel serve with one remote copy, behind one address.
type deployment struct {
	*platform
	t        *testing.T
	flags    []string
	balancer net.Listener
	kills    int64
	rank     int
	current  atomic.Pointer[instance]
}

// instance is one process.
type instance struct {
	cmd     *exec.Cmd
	dir     string
	Address string // from its first line of output
}

// deploy starts the first instance, with the topics in and out.
func (p *platform) deploy(t *testing.T, flags ...string) *deployment {
	d := &deployment{platform: p, t: t, flags: flags, balancer: kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)}
	t.Cleanup(func() { d.balancer.Close() })
	d.start()
	for _, topic := range []string{"in", "out"} {
		runCommand(t, p.binary, "topics", "create", d.current.Load().dir, topic, "--partitions", "2")
	}
	go d.balance()
	return d
}

func (d *deployment) address() string { return d.balancer.Addr().String() }

// start returns once a new instance on an empty disk has taken over.
func (d *deployment) start() {
	in := &instance{dir: d.t.TempDir()}
	in.cmd = exec.CommandContext(d.t.Context(), d.binary, "serve", in.dir, "--json",
		"--listen", "127.0.0.1:0", "--advertise", d.address(),
		"--remote", d.minio.URL(d.t.Name()), "--remote-lease", "3s", "--remote-rank", fmt.Sprint(d.rank))
	in.cmd.Args = append(in.cmd.Args, d.flags...)
	var stderr bytes.Buffer
	in.cmd.Stderr = &stderr
	stdout := kit.Must(in.cmd.StdoutPipe())(d.t)
	kit.Check(d.t, in.cmd.Start())
	d.t.Cleanup(func() {
		_ = in.cmd.Wait() // it has been killed, or waited for
		if d.t.Failed() {
			d.t.Logf("the output of the instance in %s:\n%s", in.dir, &stderr)
		}
	})
	kit.Check(d.t, json.NewDecoder(stdout).Decode(in))
	d.current.Store(in)
}

// handOver starts an instance of a higher rank. The old one must end with success.
func (d *deployment) handOver() {
	old := d.current.Load()
	d.rank++
	d.start()
	kit.Check(d.t, old.cmd.Wait())
	kit.Check(d.t, os.RemoveAll(old.dir))
}

func (d *deployment) killAndWipe() {
	old := d.current.Load()
	d.kills++
	kit.Check(d.t, old.cmd.Process.Kill())
	_ = old.cmd.Wait() // it has been killed
	kit.Check(d.t, os.RemoveAll(old.dir))
	d.start()
}

// balance passes each connection to the current instance, as a load balancer does.
func (d *deployment) balance() {
	for {
		client, err := d.balancer.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", d.current.Load().Address)
		if err != nil {
			client.Close()
			continue
		}
		go forward(client, server)
		go forward(server, client)
	}
}

func forward(to, from net.Conn) {
	defer to.Close()
	_, _ = io.Copy(to, from) // either side may end the connection
}
