package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

// wantOnly requires that err is one line without a secret, and matches no other kind that an engine acts on.
func wantOnly(t *testing.T, err, kind error, text string) {
	t.Helper()
	wantError(t, err, kind, text)
	for _, other := range []error{fs.ErrExist, fs.ErrNotExist, fs.ErrPermission, kafka.ErrInvalidConfig, kafka.ErrCorrupt} {
		if other != kind && errors.Is(err, other) {
			t.Errorf("%q matches %q", err, other)
		}
	}
	if strings.Contains(err.Error(), "\n") || strings.Contains(err.Error(), realminio.SecretKey) {
		t.Errorf("%q has a second line or the secret", err)
	}
}

// Each call makes one request, and its error names the cause.
func TestRefusals(t *testing.T) {
	for _, c := range []struct {
		status int
		code   string
		kind   error
		text   string
	}{
		{401, "", fs.ErrPermission, "s3:ListBucket"},
		{403, "AccessDenied", fs.ErrPermission, "s3:ListBucket"},
		{403, "InvalidAccessKeyId", fs.ErrPermission, "credentials are wrong"},
		{400, "ExpiredToken", fs.ErrPermission, "have expired"},
		{403, "InvalidObjectState", kafka.ErrCorrupt, "is archived"},
		{403, "RequestTimeTooSkewed", nil, "clock"},
		{404, "NoSuchBucket", kafka.ErrInvalidConfig, "no bucket runnel"},
		{404, "", nil, "status 404"},
		{301, "PermanentRedirect", kafka.ErrInvalidConfig, "add region=eu-west-3"},
		{409, "ConditionalRequestConflict", nil, "ConditionalRequestConflict"},
		{429, "", nil, "status 429"},
		{503, "SlowDown", nil, "SlowDown: first line"},
	} {
		var requests atomic.Int64
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			requests.Add(1)
			w.Header().Set("X-Amz-Bucket-Region", "eu-west-3")
			refuse(w, c.status, c.code)
		})
		for _, err := range errorsOfAllCalls(t, open(t, s.storeURL("p"))) {
			wantOnly(t, err, c.kind, c.text)
			wantError(t, err, nil, " s3://runnel/p/")
		}
		kit.Eq(t, "requests", requests.Load(), 4)
	}
}

func TestServiceWithoutConditionsIsUnsupported(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) { refuse(w, http.StatusNotImplemented, "NotImplemented") })
	err := open(t, s.storeURL("p")).Create(t.Context(), "a", nil)
	wantError(t, err, kafka.ErrUnsupported, "cannot fence")
	wantOnly(t, err, kafka.ErrInvalidConfig, "?unfenced")
}

// A name that cannot be checked is not overwritten.
func TestUnfencedCreateFailsWithItsCheck(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodHead {
			refuse(w, http.StatusServiceUnavailable, "")
		}
	})
	wantOnly(t, open(t, s.storeURL("p")+"&unfenced").Create(t.Context(), "a", nil), nil, "status 503")
}

func TestLostConnection(t *testing.T) {
	s := serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	for _, err := range errorsOfAllCalls(t, open(t, s.storeURL("p"))) {
		wantOnly(t, err, nil, "127.0.0.1")
	}
}

func TestMissingCredentials(t *testing.T) {
	s := serve(t, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("%s %s was requested", r.Method, r.URL) })
	t.Setenv("AWS_ENDPOINT_URL", s.URL)
	t.Setenv("AWS_ENDPOINT_URL_STS", s.URL)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", s.URL)
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	check := func(t *testing.T, text string) {
		for _, err := range errorsOfAllCalls(t, open(t, s.storeURL("p"))) {
			wantOnly(t, err, fs.ErrPermission, text)
		}
	}
	t.Run("none", func(t *testing.T) { check(t, "found no credentials") })
	t.Run("a missing token is no missing object", func(t *testing.T) {
		t.Setenv("AWS_ROLE_ARN", "arn:aws:iam::0:role/test")
		t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", filepath.Join(t.TempDir(), "missing-token"))
		check(t, "missing-token")
	})
	t.Run("a program's output is not repeated", func(t *testing.T) {
		if runtime.GOOS == "windows" {
			t.Skip("needs sh")
		}
		profile := filepath.Join(t.TempDir(), "config")
		kit.Check(t, os.WriteFile(profile, []byte("[default]\ncredential_process = echo "+realminio.SecretKey), 0o600))
		t.Setenv("AWS_CONFIG_FILE", profile)
		check(t, "credential_process")
	})
}

// An outage of the token service is no refusal, which would end a standby.
func TestOutageOfCredentials(t *testing.T) {
	var failure error
	fetch := func(context.Context) (aws.Credentials, error) { return aws.Credentials{}, failure }
	provider := &renewingCredentials{provider: aws.CredentialsProviderFunc(fetch)}
	after := func(cause error) error {
		failure = cause
		_, err := provider.Retrieve(t.Context())
		return new(store).failure(t.Context(), "get", "a", err)
	}
	status := func(code int) error {
		return &smithyhttp.ResponseError{Response: &smithyhttp.Response{Response: &http.Response{StatusCode: code}}}
	}
	unreachable := errors.New("no route")

	wantOnly(t, after(unreachable), fs.ErrPermission, "found no credentials")
	noMetadataService := &smithy.OperationError{ServiceID: "ec2imds", Err: &smithyhttp.RequestSendError{Err: unreachable}}
	wantOnly(t, after(noMetadataService), fs.ErrPermission, "found no credentials")
	wantOnly(t, after(status(503)), nil, "503")
	kit.Check(t, after(nil))
	wantOnly(t, after(unreachable), nil, "no route")
	wantOnly(t, after(status(403)), fs.ErrPermission, "403")
}

func TestGetOfABadBody(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/runnel/short":
			w.Header().Set("Content-Length", "2")
			fmt.Fprint(w, "x")
		case "/runnel/announced":
			w.Header().Set("Content-Length", fmt.Sprint(int64(1)<<60))
		case "/runnel/endless":
			for err := error(nil); err == nil; {
				_, err = w.Write(make([]byte, object.MaxStoredBytes/8))
			}
		}
	})
	store := open(t, s.storeURL(""))
	_, err := store.Get(t.Context(), "short")
	wantOnly(t, err, nil, io.ErrUnexpectedEOF.Error())
	for _, name := range []string{"announced", "endless"} {
		_, err = store.Get(t.Context(), name)
		wantOnly(t, err, kafka.ErrCorrupt, "is larger than")
	}
}

func TestBadListings(t *testing.T) {
	listing := func(more string, keys ...string) string {
		for _, key := range keys {
			more += "<Contents><Key>" + key + "</Key></Contents>"
		}
		return "<ListBucketResult><Name>runnel</Name>" + more + "</ListBucketResult>"
	}
	const truncated = "<IsTruncated>true</IsTruncated>"
	for _, c := range []struct{ response, text string }{
		{"<html>Welcome</html>", "not a listing"},
		{"", "not a listing"},
		{listing("", "p/b", "p/a"), "order of names"},
		{listing("", "q/a"), "lacks the prefix"},
		{listing(truncated, "p/a"), "no way to continue"},
		{listing(truncated + "<NextContinuationToken>x</NextContinuationToken>"), "no way to continue"},
		{listing("", "p/", "p/../x", "p/A.txt", "p/a"), ""},
	} {
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.response) })
		names, err := list(t, open(t, s.storeURL("p")), "", "")
		if c.text == "" {
			kit.Eq(t, "objects among other keys", kit.Must(names, err)(t), []string{"a"})
			continue
		}
		wantOnly(t, err, nil, c.text)
	}
}

func TestRefusalsOfMinIO(t *testing.T) {
	s := startMinIO(t)
	for _, more := range []string{"", "&unfenced"} {
		for _, err := range errorsOfAllCalls(t, open(t, "s3://missing/p?endpoint="+s.Endpoint()+more)) {
			wantOnly(t, err, kafka.ErrInvalidConfig, "no bucket missing")
		}
	}
	for _, variable := range []string{"AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"} {
		t.Setenv(variable, "mistyped")
		for _, err := range errorsOfAllCalls(t, open(t, s.URL("p"))) {
			wantOnly(t, err, fs.ErrPermission, "credentials are wrong")
		}
	}
}

func TestCreateAfterAHangUp(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			panic(http.ErrAbortHandler)
		}
		if !strings.HasSuffix(r.URL.Path, "/taken") {
			w.WriteHeader(http.StatusNotFound)
		}
	})
	store := open(t, s.storeURL("p"))
	wantOnly(t, store.Create(t.Context(), "taken", make([]byte, 1<<20)), fs.ErrExist, "")
	wantOnly(t, store.Create(t.Context(), "free", make([]byte, 1<<20)), nil, "Put")
}
