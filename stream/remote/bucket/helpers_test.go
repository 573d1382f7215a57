package bucket

import (
	"encoding/xml"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realminio"
	"github.com/runnelmq/runnel/stream/remote"
)

var withMinIO = flag.Bool("minio", false, "also test with the program minio, which must be on the PATH")

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	if err := realminio.SetEnvironment(); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

func startMinIO(t *testing.T) *realminio.Server {
	if !*withMinIO {
		t.Skip("needs -minio")
	}
	server := kit.Must(realminio.Start(t.Context()))(t)
	t.Cleanup(func() { kit.Check(t, server.Close()) })
	return server
}

func open(t *testing.T, url string) remote.Store { return kit.Must(Open(t.Context(), url))(t) }

// server is an HTTP server on loopback that counts its connections.
type server struct {
	*httptest.Server
	connections atomic.Int64
}

func serve(t *testing.T, handler http.HandlerFunc) *server {
	s := &server{Server: httptest.NewUnstartedServer(handler)}
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			s.connections.Add(1)
		}
	}
	s.Start()
	t.Cleanup(s.Close)
	return s
}

func (s *server) storeURL(prefix string) string {
	return "s3://runnel/" + prefix + "?endpoint=" + s.URL
}

func refuse(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	if code != "" {
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>first line\nsecond line</Message></Error>", code)
	}
}

// fake is the part of S3 that a store uses, with one bucket and short pages.
type fake struct {
	ignoresCondition bool // as Google's endpoint does

	mu      sync.Mutex
	objects map[string][]byte
}

const fakePage = 2

func (f *fake) handle(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.objects == nil {
		f.objects = map[string][]byte{}
	}
	bucket, key, _ := strings.Cut(r.URL.Path[1:], "/")
	data, exists := f.objects[key]
	switch {
	case bucket != "runnel":
		refuse(w, http.StatusNotFound, "NoSuchBucket")
	case key == "":
		f.list(w, r)
	case r.Method == http.MethodPut && exists && r.Header.Get("If-None-Match") == "*" && !f.ignoresCondition:
		refuse(w, http.StatusPreconditionFailed, "PreconditionFailed")
	case r.Method == http.MethodPut:
		f.objects[key] = body
	case !exists:
		refuse(w, http.StatusNotFound, "NoSuchKey")
	case r.Method == http.MethodDelete:
		delete(f.objects, key)
		w.WriteHeader(http.StatusNoContent)
	default:
		w.Header().Set("Content-Length", strconv.Itoa(len(data)))
		_, _ = w.Write(data)
	}
}

func (f *fake) list(w http.ResponseWriter, r *http.Request) {
	type entry struct {
		Key          string
		Size         int
		LastModified time.Time
	}
	page := struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		Name                  string
		IsTruncated           bool
		NextContinuationToken string
		Contents              []entry
	}{Name: "runnel"}
	query := r.URL.Query()
	after := max(query.Get("start-after"), query.Get("continuation-token"))
	for _, key := range slices.Sorted(maps.Keys(f.objects)) {
		switch {
		case key <= after || !strings.HasPrefix(key, query.Get("prefix")):
		case len(page.Contents) == fakePage:
			page.IsTruncated = true
		default:
			page.Contents = append(page.Contents, entry{key, len(f.objects[key]), time.Now().UTC()})
			page.NextContinuationToken = key
		}
	}
	_ = xml.NewEncoder(w).Encode(page)
}

func list(t *testing.T, store remote.Store, prefix, after string) (names []string, err error) {
	for o, err := range store.List(t.Context(), prefix, after) {
		if err != nil {
			return names, err
		}
		names = append(names, o.Name)
	}
	return names, nil
}

// errorsOfAllCalls calls each method of a store, and returns the errors by the names of the methods.
func errorsOfAllCalls(t *testing.T, store remote.Store) map[string]error {
	errs := map[string]error{"Create": store.Create(t.Context(), "a", []byte("x")), "Delete": store.Delete(t.Context(), "a")}
	_, errs["Get"] = store.Get(t.Context(), "a")
	_, errs["List"] = list(t, store, "", "")
	return errs
}

// wantError takes nil for an error of any kind.
func wantError(t *testing.T, err, kind error, text string) {
	t.Helper()
	if err == nil || kind != nil && !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want %v with %q", err, kind, text)
	}
}
