package versus

import (
	"context"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// embedder is a program that links one system. It writes and reads a record, and then idles like a child.
const embedder = `package main

import (
	"context"
	"io"
	"os"

	"github.com/runnelmq/runnel/bench/store"
	system %q
)

func main() {
	ctx := context.Background()
	log, err := system.Open(ctx, store.Config{Dir: os.Args[1], Partitions: 1, ValueSize: 100, Synced: true, Callers: 1})
	if err != nil {
		panic(err)
	}
	defer log.Close()
	if err := log.Append(make([]byte, store.KeySize), make([]byte, 100)); err != nil {
		panic(err)
	}
	go func() {
		panic(log.Follow(ctx, func(_, _ []byte, _ int64) error {
			_, err := os.Stdout.WriteString("{}\n")
			return err
		}))
	}()
	io.Copy(io.Discard, os.Stdin)
}
`

// measureEmbedding returns the size of the stripped embedder, the modules linked into it, and its memory and disk when idle.
func measureEmbedding(ctx context.Context, c *contender, t trial) (harness.Sample, error) {
	data := filepath.Join(t.Dir, "embedder")
	source, program := data+".go", data+".exe"
	err := errors.Join(os.WriteFile(source, fmt.Appendf(nil, embedder, c.Package), 0o666), os.Mkdir(data, 0o777))
	if err != nil {
		return nil, err
	}
	_, err = command(ctx, c.source, "go", "build", "-ldflags=-s -w", "-o", program, source)
	if err != nil {
		return nil, fmt.Errorf("this row needs the go command and must run in bench/peers: %w", err)
	}
	file, err := os.Stat(program)
	if err != nil {
		return nil, err
	}
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return nil, err
	}
	linked := slices.DeleteFunc(info.Deps, func(m *debug.Module) bool {
		// The adapters do not count, and another system links Runnel's module only for package store.
		return m.Path == runnelModule+"/bench/peers" || (m.Path == runnelModule && c.Role != Subject)
	})
	s := harness.Sample{harness.BinaryBytes: float64(file.Size()), harness.Modules: float64(len(linked))}
	cmd := exec.CommandContext(ctx, program, data)
	_, err = readAndKill(cmd, func(int) error { return nil }, func() {
		time.Sleep(t.Time)
		if n := host.Memory(cmd.Process.Pid); n > 0 {
			s[harness.Memory] = float64(n)
		}
		if n := host.DiskUse(data); n > 0 {
			s[harness.DiskBytes] = float64(n)
		}
	})
	return s, err
}
