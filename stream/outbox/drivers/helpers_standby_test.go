//go:build linux

package drivers

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/stdlib"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realpostgres"
)

var pgpoolProgram = flag.String("pgpool", "", "with -postgres, also test behind this `program` of Pgpool-II")

// standby is a streaming replica of the tests' PostgreSQL, which applies each commit 50 ms late.
type standby struct {
	*realpostgres.Server
	db *sql.DB
}

func startStandby(t *testing.T) standby {
	if postgres == nil {
		t.Skip("needs -postgres")
	}
	s := kit.Must(realpostgres.New(postgres.Bin, func(s *realpostgres.Server) error {
		source := postgres.URL()
		if err := s.Run("pg_basebackup", "-d", source, "-D", s.Dir, "-R", "--checkpoint=fast", "--no-sync", "--no-manifest"); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(s.Dir, "postgresql.conf"), []byte("recovery_min_apply_delay = 50ms\n"), 0o600); err != nil {
			return err
		}
		return s.OnFreePort(s.Start)
	}))(t)
	db := kit.Must(sql.Open("pgx", s.URL()))(t)
	t.Cleanup(func() { kit.Check(t, errors.Join(db.Close(), s.Remove())) })
	return standby{s, db}
}

// catchUp waits until the standby has all that is committed by now.
func (s standby) catchUp(w *world) {
	var position string
	kit.Check(w.t, w.db.QueryRow("SELECT pg_current_wal_flush_lsn()::text").Scan(&position))
	kit.Await(w.t, hang, "the standby", func() (hasAll bool) {
		kit.Check(w.t, s.db.QueryRow("SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn", position).Scan(&hasAll))
		return hasAll
	})
}

// freeze lets the standby catch up, and then keeps it as it is until thaw is called or the test ends.
func (s standby) freeze(w *world) (thaw func()) {
	s.catchUp(w)
	kit.Must(s.db.Exec("SELECT pg_wal_replay_pause()"))(w.t)
	thaw = func() { kit.Must(s.db.Exec("SELECT pg_wal_replay_resume()"))(w.t) }
	w.t.Cleanup(thaw)
	return thaw
}

// at returns the same database behind the port of another server.
func (d database) at(s *realpostgres.Server) database {
	d.Source = strings.Replace(d.Source, fmt.Sprint(":", postgres.Port), fmt.Sprint(":", s.Port), 1)
	return d
}

// pgpoolSettings leave the routing at its defaults. Their arguments are the port, the directory, and the ports of the two servers.
// The directory of the socket has two names, of which each version of Pgpool-II knows one.
const pgpoolSettings = `backend_clustering_mode = 'streaming_replication'
listen_addresses = '127.0.0.1'
port = %[1]d
socket_dir = '%[2]s'
unix_socket_directories = '%[2]s'
pcp_listen_addresses = ''
pcp_socket_dir = '%[2]s'
logdir = '%[2]s'
memqcache_oiddir = '%[2]s/oids'
pid_file_name = '%[2]s/pid'
pool_passwd = ''
sr_check_user = 'test'
backend_hostname0 = '127.0.0.1'
backend_port0 = %[3]d
backend_weight0 = 1
backend_hostname1 = '127.0.0.1'
backend_port1 = %[4]d
backend_weight1 = 1
`

// startPgpool puts Pgpool-II before the primary and a standby, with further lines for its configuration.
func startPgpool(t *testing.T, replica standby, settings ...string) *realpostgres.Server {
	s := kit.Must(realpostgres.New(filepath.Dir(*pgpoolProgram), func(s *realpostgres.Server) error {
		return s.OnFreePort(func() error {
			file := filepath.Join(s.Dir, "pgpool.conf")
			text := fmt.Sprintf(pgpoolSettings, s.Port, s.Dir, postgres.Port, replica.Port) + strings.Join(settings, "\n") + "\n"
			if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
				return err
			}
			return s.Launch("successfully started", filepath.Base(*pgpoolProgram), "-n", "-f", file, "-F", os.DevNull)
		})
	}))(t)
	t.Cleanup(func() { kit.Check(t, s.Remove()) })
	return s
}

// naiveProxy sends each query to a standby, whatever its text, and the other statements to the primary.
type naiveProxy struct {
	primary, standby   string // sources for the driver
	splitsTransactions bool   // the queries of a transaction go to the standby too
}

func (p naiveProxy) Driver() driver.Driver { return stdlib.GetDefaultDriver() }

func (p naiveProxy) Connect(context.Context) (driver.Conn, error) {
	primary, err := p.Driver().Open(p.primary)
	if err != nil {
		return nil, err
	}
	replica, err := p.Driver().Open(p.standby)
	if err != nil {
		return nil, errors.Join(err, primary.Close())
	}
	return splitConn{primary.(*stdlib.Conn), replica.(*stdlib.Conn), p.splitsTransactions}, nil
}

type splitConn struct {
	*stdlib.Conn
	standby            *stdlib.Conn
	splitsTransactions bool
}

func (c splitConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	if isInTransaction := c.Conn.Conn().PgConn().TxStatus() != 'I'; isInTransaction && !c.splitsTransactions {
		return c.Conn.QueryContext(ctx, query, args)
	}
	return c.standby.QueryContext(ctx, query, args)
}

func (c splitConn) Close() error { return errors.Join(c.Conn.Close(), c.standby.Close()) }
