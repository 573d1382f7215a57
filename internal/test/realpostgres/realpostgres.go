// Package realpostgres runs PostgreSQL and Pgpool-II for tests, on a free port of loopback.
package realpostgres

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

// unprivileged is the user and group that runs the server for root, which PostgreSQL refuses.
const unprivileged = 65534

// Server is a PostgreSQL or a Pgpool-II on loopback, with its files in a temporary directory.
type Server struct {
	Bin, Dir string
	Port     int
	process  *exec.Cmd
}

// New makes the directory, and calls create to fill it and to start the server.
func New(bin string, create func(*Server) error) (*Server, error) {
	dir, err := os.MkdirTemp("", "runnel-postgres")
	if err != nil {
		return nil, err
	}
	s := &Server{Bin: bin, Dir: dir}
	if os.Geteuid() == 0 {
		err = os.Chown(dir, unprivileged, unprivileged)
	}
	if err == nil {
		err = create(s)
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return s, nil
}

// Start makes and starts a PostgreSQL with the programs in the directory bin. The user "test" needs no password.
func Start(bin string) (*Server, error) {
	return New(bin, func(s *Server) error {
		if err := s.Run("initdb", "-D", s.Dir, "-U", "test", "--auth=trust", "--no-sync", "--locale=C", "-E", "UTF8"); err != nil {
			return err
		}
		return s.OnFreePort(s.Start)
	})
}

// OnFreePort calls start with other ports for as long as they are in use.
func (s *Server) OnFreePort(start func() error) (err error) {
	// These ports are below those that the kernel hands out, so none is taken while the server restarts.
	for range 20 {
		s.Port = 15000 + rand.IntN(15000)
		if err = start(); err == nil || !strings.Contains(err.Error(), "already in use") {
			break
		}
	}
	return err
}

func (s *Server) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(s.Bin, program), args...)
	cmd.Dir = s.Dir
	confine(cmd)
	return cmd
}

// Run runs one of the server's programs to its end.
func (s *Server) Run(program string, args ...string) error {
	if out, err := s.command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", program, err, out)
	}
	return nil
}

// Start starts PostgreSQL. Only its processes are ever killed, so it needs no syncs.
func (s *Server) Start() error {
	return s.Launch("ready to accept", "postgres", "-D", s.Dir, "-h", "127.0.0.1", "-p", strconv.Itoa(s.Port), "-k", "",
		"-c", "fsync=off", "-c", "jit=off", "-c", "shared_buffers=32MB", "-c", "dynamic_shared_memory_type=mmap", "-c", "max_connections=400")
}

// Launch returns when the program has logged the text ready.
func (s *Server) Launch(ready, program string, args ...string) error {
	s.process = s.command(program, args...)
	stderr, err := s.process.StderrPipe()
	if err != nil {
		return err
	}
	if err := s.process.Start(); err != nil {
		return err
	}
	var log strings.Builder
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		if strings.Contains(lines.Text(), ready) {
			go io.Copy(io.Discard, stderr)
			return nil
		}
		fmt.Fprintln(&log, lines.Text())
	}
	return fmt.Errorf("%s: %v\n%s", program, s.process.Wait(), log.String())
}

// Kill ends all processes of the server without a checkpoint, so the next start recovers from a crash.
func (s *Server) Kill() error {
	return errors.Join(s.process.Process.Signal(syscall.SIGQUIT), s.process.Wait())
}

// Remove kills the server, and removes its files.
func (s *Server) Remove() error { return errors.Join(s.Kill(), os.RemoveAll(s.Dir)) }

// URL returns the address for a driver.
func (s *Server) URL() string {
	return fmt.Sprintf("postgres://test@127.0.0.1:%d/postgres?sslmode=disable", s.Port)
}
