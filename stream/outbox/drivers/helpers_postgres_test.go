//go:build linux

package drivers

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// nobody is the user and group that runs the server for root, which PostgreSQL refuses.
const nobody = 65534

// server is a PostgreSQL on loopback, with its data in a temporary directory.
type server struct {
	bin, dir string
	port     int
	process  *exec.Cmd
}

func startServer(bin string) (*server, error) {
	dir, err := os.MkdirTemp("", "runnel-postgres")
	if err != nil {
		return nil, err
	}
	s := &server{bin: bin, dir: dir}
	if err := s.create(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return s, nil
}

func (s *server) create() (err error) {
	if os.Geteuid() == 0 {
		if err := os.Chown(s.dir, nobody, nobody); err != nil {
			return err
		}
	}
	initdb := s.command("initdb", "-D", s.dir, "-U", "test", "--auth=trust", "--no-sync", "--locale=C", "-E", "UTF8")
	if out, err := initdb.CombinedOutput(); err != nil {
		return fmt.Errorf("initdb: %w\n%s", err, out)
	}
	// These ports are below those that the kernel hands out, so none is taken while the server restarts.
	for range 20 {
		s.port = 15000 + rand.IntN(15000)
		if err = s.start(); err == nil || !strings.Contains(err.Error(), "already in use") {
			break
		}
	}
	return err
}

func (s *server) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(s.bin, program), args...)
	cmd.Dir = s.dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	if os.Geteuid() == 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	return cmd
}

// start returns when the server says that it is ready. Only its processes are ever killed, so it needs no syncs.
func (s *server) start() error {
	s.process = s.command("postgres", "-D", s.dir, "-h", "127.0.0.1", "-p", strconv.Itoa(s.port), "-k", "",
		"-c", "fsync=off", "-c", "jit=off", "-c", "shared_buffers=32MB", "-c", "dynamic_shared_memory_type=mmap")
	stderr, err := s.process.StderrPipe()
	if err != nil {
		return err
	}
	if err := s.process.Start(); err != nil {
		return err
	}
	var log strings.Builder
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		if strings.Contains(lines.Text(), "ready to accept connections") {
			go io.Copy(io.Discard, stderr)
			return nil
		}
		fmt.Fprintln(&log, lines.Text())
	}
	return fmt.Errorf("postgres: %v\n%s", s.process.Wait(), log.String())
}

// kill ends all processes of the server without a checkpoint, so the next start recovers from a crash.
func (s *server) kill() error {
	return errors.Join(s.process.Process.Signal(syscall.SIGQUIT), s.process.Wait())
}

func (s *server) remove() error { return errors.Join(s.kill(), os.RemoveAll(s.dir)) }

func (s *server) url() string {
	return fmt.Sprintf("postgres://test@127.0.0.1:%d/postgres?sslmode=disable", s.port)
}
