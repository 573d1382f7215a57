package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realpostgres"
	"github.com/runnelmq/runnel/internal/torture"
)

// This file has the dependencies of the services in TestTorture. Each holds lists of orders, one for each run.

var postgresBin = flag.String("postgres", "", "TestTorture also tries services on PostgreSQL, with its programs in this `directory`")

// sinkKind says what a service writes to. testdata/torture/ledger.py takes it as an argument.
type sinkKind string

const (
	inHTTP     sinkKind = "http"
	inHTTPS    sinkKind = "https"
	inPostgres sinkKind = "postgres"
)

// sink is a server that runs until its test ends.
type sink struct {
	addr string
	// connect returns a client for one list at an address, which may be that of a proxy.
	connect func(ctx context.Context, addr, list string) (sinkClient, error)
	// before and check are for runnel torture. They name the list after the scratch directory.
	before, check string
}

type sinkClient interface {
	create(ctx context.Context) error
	// add adds an order, unless the list has one with the same key. Each key but "" is unique.
	add(ctx context.Context, key, order string) error
	read(ctx context.Context) ([]string, error)
	ping(ctx context.Context) error
	close()
}

func startSink(t *testing.T, kind sinkKind) sink {
	if kind == inPostgres {
		return startPostgresSink(t)
	}
	server := httptest.NewUnstartedServer(&httpLists{lists: map[string][]string{}, keys: map[[2]string]bool{}})
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // of handshakes that are cut
	if kind == inHTTPS {
		server.StartTLS()
	} else {
		server.Start()
	}
	t.Cleanup(server.Close)
	return sink{
		addr: server.Listener.Addr().String(),
		connect: func(_ context.Context, addr, list string) (sinkClient, error) {
			transport := server.Client().Transport.(*http.Transport).Clone()
			return httpClient{&http.Client{Transport: transport}, fmt.Sprintf("%s://%s/%s", kind, addr, list)}, nil
		},
		before: "true",
		check:  `n=$(curl -sS --noproxy '*' "http://{sink}/$(basename {dir})" | wc -l); echo "$n rows"; [ "$n" = 6 ]`,
	}
}

// httpLists serves each list at a path of its own, with a line for each order.
type httpLists struct {
	mu    sync.Mutex
	lists map[string][]string
	keys  map[[2]string]bool
}

func (h *httpLists) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	order, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	list, key := r.URL.Path, r.URL.Query().Get("key")
	switch {
	case r.Method == http.MethodGet:
		fmt.Fprint(w, strings.Join(h.lists[list], ""))
	case r.Method == http.MethodPost && !h.keys[[2]string{list, key}]:
		h.keys[[2]string{list, key}] = key != ""
		h.lists[list] = append(h.lists[list], string(order)+"\n")
	}
}

type httpClient struct {
	*http.Client
	url string
}

func (c httpClient) call(ctx context.Context, method, query, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.url+query, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	response, err := c.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = errors.New(response.Status)
	}
	return string(text), err
}

func (c httpClient) create(context.Context) error { return nil }
func (c httpClient) close()                       { c.CloseIdleConnections() }

func (c httpClient) add(ctx context.Context, key, order string) error {
	_, err := c.call(ctx, http.MethodPost, "?key="+key, order)
	return err
}

func (c httpClient) read(ctx context.Context) ([]string, error) {
	text, err := c.call(ctx, http.MethodGet, "", "")
	return slices.Collect(strings.Lines(text)), err
}

func (c httpClient) ping(ctx context.Context) error {
	_, err := c.call(ctx, http.MethodHead, "", "")
	return err
}

const createList = "create table %s (key text unique, name text)"

func startPostgresSink(t *testing.T) sink {
	if *postgresBin == "" {
		t.Skip("needs -postgres")
	}
	server := kit.Must(realpostgres.Start(*postgresBin))(t)
	t.Cleanup(func() { kit.Check(t, server.Remove()) })
	psql := torture.ShellWord(filepath.Join(*postgresBin, "psql")) + " -XAt -h {sink.host} -p {sink.port} -U test postgres -c "
	const table = `\"$(basename {dir})\"`
	return sink{
		addr: fmt.Sprint("127.0.0.1:", server.Port),
		connect: func(ctx context.Context, addr, list string) (sinkClient, error) {
			pool, err := pgxpool.New(ctx, "postgres://test@"+addr+"/postgres?sslmode=disable")
			return postgresClient{pool, pgx.Identifier{list}.Sanitize()}, err
		},
		before: psql + `"` + fmt.Sprintf(createList, table) + `"`,
		check:  `n=$(` + psql + `"select count(*) from ` + table + `"); echo "$n rows"; [ "$n" = 6 ]`,
	}
}

type postgresClient struct {
	*pgxpool.Pool
	table string
}

func (c postgresClient) ping(ctx context.Context) error { return c.Ping(ctx) }
func (c postgresClient) close()                         { c.Close() }

func (c postgresClient) create(ctx context.Context) error {
	_, err := c.Exec(ctx, fmt.Sprintf(createList, c.table))
	return err
}

func (c postgresClient) add(ctx context.Context, key, order string) error {
	return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "insert into "+c.table+" values (nullif($1, ''), $2) on conflict do nothing", key, order)
		return err
	})
}

func (c postgresClient) read(ctx context.Context) ([]string, error) {
	rows, _ := c.Query(ctx, "select name from "+c.table) // the rows have its error
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
