package remotecopy

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/internal/test/realminio"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// sqlite is SQLite's shell, with Litestream beside it. Neither is a dependency of this module.
type sqlite struct{}

// schema syncs each commit, as Runnel does. The timeout lets a write wait for Litestream's checkpoints.
const schema = `pragma busy_timeout = 60000; pragma journal_mode = wal; pragma synchronous = full;
create table log (id integer primary key, key blob, value blob);
`

const litestreamConfig = `logging: {level: error}
dbs:
  - path: %q
    replica: {type: s3, endpoint: %q, region: us-east-1, bucket: %s, path: %q, access-key-id: %s, secret-access-key: %s}
`

// A shell is a database for one caller.
type shell struct {
	gen        *dataset.Generator
	sqlite     *exec.Cmd
	litestream *exec.Cmd // nil without a copy
	in         io.WriteCloser
	out        *bufio.Scanner
}

func databaseIn(dir string) string { return filepath.Join(dir, "db") }

func (t *trial) command(program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.ctx, program, args...)
	cmd.Stderr = os.Stderr
	return cmd
}

func (t *trial) litestream(verb string, args ...string) *exec.Cmd {
	cmd := t.command("litestream", append([]string{verb, "-config", t.path("litestream.yml")}, args...)...)
	cmd.Stdout = os.Stderr // its errors
	return cmd
}

func (sqlite) open(t *trial, dir string) (_ database, err error) {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	s := &shell{gen: t.gen, sqlite: t.command("sqlite3", "-bail", databaseIn(dir))}
	if s.in, err = s.sqlite.StdinPipe(); err != nil {
		return nil, err
	}
	if s.out, err = startWithLines(s.sqlite); err != nil {
		return nil, err
	}
	if err := s.execute([]byte(schema)); err != nil || !t.copied {
		return s, err
	}

	config := fmt.Appendf(nil, litestreamConfig,
		databaseIn(dir), t.endpoint, realminio.Bucket, objectPrefix, realminio.AccessKey, realminio.SecretKey)
	if err := os.WriteFile(t.path("litestream.yml"), config, 0o600); err != nil {
		return nil, err
	}
	s.litestream = t.litestream("replicate")
	return s, s.litestream.Start()
}

func startWithLines(cmd *exec.Cmd) (*bufio.Scanner, error) {
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return bufio.NewScanner(out), cmd.Start()
}

// execute returns when the shell has run the statements.
func (s *shell) execute(statements []byte) error {
	if _, err := s.in.Write(append(statements, ".print done\n"...)); err != nil {
		return err
	}
	for s.out.Scan() {
		if s.out.Text() == "done" {
			return nil
		}
	}
	return errors.New("sqlite3 has ended")
}

func (s *shell) write(shard, first, n int) error {
	statements := []byte("begin immediate;\n")
	var key [dataset.KeySize]byte
	for i := first; i < first+n; i++ {
		s.gen.Key(&key, shard, i)
		statements = fmt.Appendf(statements, "insert into log values (%d, x'%x', x'%x');\n", i, key, s.gen.Value(shard, i))
	}
	return s.execute(append(statements, "commit;\n"...))
}

func (s *shell) cpu() time.Duration {
	total := host.CPU(s.sqlite.Process.Pid)
	if s.litestream != nil {
		total += host.CPU(s.litestream.Process.Pid)
	}
	return total
}

func (s *shell) close() (err error) {
	if s.sqlite.ProcessState != nil {
		return nil
	}
	if s.litestream != nil {
		err = errors.Join(s.litestream.Process.Signal(os.Interrupt), s.litestream.Wait())
	}
	return errors.Join(err, s.in.Close(), s.sqlite.Wait())
}

// isCommit looks for level 0. The files of the other levels repeat its changes.
func (sqlite) isCommit(path string) bool { return strings.Contains(path, "/0000/") }

func (sqlite) restore(t *trial, dir string, commit *request) (time.Duration, error) {
	args := []string{"-o", databaseIn(dir)}
	if commit != nil {
		// The name ends with the first and the last of its transactions.
		last := commit.path[strings.LastIndex(commit.path, "-")+1:]
		args = append(args, "-txid", strings.TrimSuffix(last, ".ltx"))
	}
	cmd := t.litestream("restore", append(args, databaseIn(t.path(original)))...)
	if err := cmd.Run(); err != nil {
		return 0, fmt.Errorf("litestream restore: %w", err)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

func (sqlite) read(t *trial, dir string, check *dataset.Checker) error {
	cmd := t.command("sqlite3", databaseIn(dir), "select hex(key) || hex(value) from log order by id")
	lines, err := startWithLines(cmd)
	if err != nil {
		return err
	}
	for lines.Scan() {
		record, err := hex.DecodeString(lines.Text())
		if err != nil || len(record) < dataset.KeySize {
			return fmt.Errorf("sqlite3 has printed %q", lines.Text())
		}
		if err := check.Add(record[:dataset.KeySize], record[dataset.KeySize:], check.Offset); err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil {
		return err
	}
	return cmd.Wait()
}
