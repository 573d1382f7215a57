package bucket

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A program that does not import this package links nothing of the SDK.
func TestOtherPackagesDoNotLinkTheSDK(t *testing.T) {
	linksSDK := func(packages ...string) bool {
		cmd := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps"}, packages...)...)
		cmd.Dir = "../.."
		return strings.Contains(string(kit.Must(cmd.Output())(t)), "github.com/aws/")
	}
	kit.Eq(t, "the others link it", linksSDK(".", "./remote", "./streamtest", "./web", "./inspect", "./wire"), false)
	if kit.Long() {
		kit.Eq(t, "this package links it", linksSDK("./remote/bucket"), true)
	}
}

func TestEndpointAndRegion(t *testing.T) {
	settings := func(parameters string) string {
		o := open(t, "s3://runnel?"+parameters).(*store).client.Options()
		return fmt.Sprint(*o.BaseEndpoint, " ", o.Region, " path style: ", o.UsePathStyle)
	}
	t.Setenv("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:1")
	kit.Eq(t, "defaults", settings(""), "http://127.0.0.1:1 us-east-1 path style: true")
	t.Setenv("AWS_REGION", "eu-1")
	kit.Eq(t, "environment", settings("virtual-hosted"), "http://127.0.0.1:1 eu-1 path style: false")
	kit.Eq(t, "parameters", settings("endpoint=http://127.0.0.1:2&region=eu-2"), "http://127.0.0.1:2 eu-2 path style: true")

	t.Setenv("AWS_ENDPOINT_URL_S3", "http://key:secret@127.0.0.1:1")
	_, err := Open(t.Context(), "s3://runnel")
	wantError(t, err, kafka.ErrInvalidConfig, `the endpoint contains "@"`)
	t.Setenv("AWS_PROFILE", "missing-profile")
	_, err = Open(t.Context(), "s3://runnel?endpoint=http://127.0.0.1:1")
	wantError(t, err, kafka.ErrInvalidConfig, "missing-profile")
}

// Over TLS a payload is not hashed, and no request has the optional checksums that other services refuse.
func TestRequestsOverTLS(t *testing.T) {
	service := &fake{}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if headers := strings.ToLower(fmt.Sprint(r.Header)); strings.Contains(headers, "checksum") {
			t.Errorf("%s has a checksum: %s", r.Method, headers)
		}
		if hash := r.Header.Get("X-Amz-Content-Sha256"); r.Method == http.MethodPut && hash != "UNSIGNED-PAYLOAD" {
			t.Errorf("the payload has the hash %s", hash)
		}
		service.handle(w, r)
	}))
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	s.StartTLS()
	defer s.Close()
	url := "s3://runnel/p?endpoint=" + s.URL
	wantOnly(t, open(t, url).Create(t.Context(), "a", nil), kafka.ErrInvalidConfig, "AWS_CA_BUNDLE")

	bundle := filepath.Join(t.TempDir(), "bundle.pem")
	kit.Check(t, os.WriteFile(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600))
	t.Setenv("AWS_CA_BUNDLE", bundle)
	conformObjects(t, open(t, url))
}

// Rounds of 16 requests at once use the same connections.
func TestConnectionsAreReused(t *testing.T) {
	const parallel = 16
	var arrived [3]sync.WaitGroup
	for round := range arrived {
		arrived[round].Add(parallel)
	}
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		round := &arrived[r.URL.Path[len(r.URL.Path)-1]-'0']
		round.Done()
		round.Wait()
		fmt.Fprint(w, "x")
	})
	store := open(t, s.storeURL("p"))
	for round := range arrived {
		var callers sync.WaitGroup
		for range parallel {
			callers.Go(func() {
				if _, err := store.Get(t.Context(), fmt.Sprint(round)); err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
	}
	kit.Eq(t, "connections", s.connections.Load(), parallel)
}

// A call returns when its context ends, also while it waits for the server or for another create of its name.
func TestCancelledCreate(t *testing.T) {
	arrived := make(chan struct{})
	s := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		close(arrived)
		<-r.Context().Done()
	})
	store := open(t, s.storeURL("p")+"&unfenced")
	ctx, cancel := context.WithCancel(t.Context())
	first := make(chan error)
	go func() { first <- store.Create(ctx, "a", nil) }()
	<-arrived

	ended, end := context.WithCancel(t.Context())
	end()
	wantOnly(t, store.Create(ended, "a", nil), context.Canceled, "create s3://runnel/p/a")
	cancel()
	wantOnly(t, <-first, context.Canceled, "create s3://runnel/p/a")
}
