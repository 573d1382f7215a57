package bucket

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Keys are renewed well before they end, and an outage of the token service shows only once the bucket has refused them.
func TestKeysAreRenewedEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fetches atomic.Int64
		var isDown atomic.Bool
		fetch := func(context.Context) (aws.Credentials, error) {
			fetches.Add(1)
			if isDown.Load() {
				time.Sleep(5 * time.Second)
				return aws.Credentials{}, errors.New("no route")
			}
			return aws.Credentials{AccessKeyID: "id", SecretAccessKey: "key", CanExpire: true, Expires: time.Now().Add(time.Hour)}, nil
		}
		provider := &renewingCredentials{provider: aws.NewCredentialsCache(aws.CredentialsProviderFunc(fetch))}
		useFor := func(d, leastLeft time.Duration) {
			for began := time.Now(); time.Since(began) < d; time.Sleep(time.Second) {
				before := time.Now()
				left := time.Until(kit.Must(provider.Retrieve(t.Context()))(t).Expires)
				kit.Eq(t, "enough is left, and the request has not waited", left >= leastLeft && time.Since(before) == 0, true)
			}
		}
		useFor(3*time.Hour+time.Minute, 14*time.Minute)
		kit.Eq(t, "fetches", fetches.Load(), 5)

		isDown.Store(true)
		useFor(58*time.Minute, 0)
		time.Sleep(2 * time.Minute)
		kit.Must(provider.Retrieve(t.Context()))(t)
		provider.discard()
		_, err := provider.Retrieve(t.Context())
		wantError(t, err, nil, "cannot fetch credentials")
	})
}

// useRole has the SDK get its keys from a token service of the test's own.
func useRole(t *testing.T, tokens *server) {
	token := filepath.Join(t.TempDir(), "token")
	kit.Check(t, os.WriteFile(token, []byte("token"), 0o600))
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "AWS_MAX_ATTEMPTS": "1",
		"AWS_ROLE_ARN": "arn:aws:iam::0:role/test", "AWS_WEB_IDENTITY_TOKEN_FILE": token,
		"AWS_ENDPOINT_URL": tokens.URL, "AWS_ENDPOINT_URL_STS": tokens.URL,
	} {
		t.Setenv(name, value)
	}
}

func grantToken(w http.ResponseWriter, token int64) {
	fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>id</AccessKeyId>
		<SecretAccessKey>key</SecretAccessKey><SessionToken>%d</SessionToken><Expiration>2200-01-01T00:00:00Z</Expiration>
		</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, token)
}

// A role's keys that the service calls expired are no refusal, which would end a standby. The next request has new ones.
func TestExpiredKeysOfARole(t *testing.T) {
	var granted atomic.Int64
	useRole(t, serve(t, func(w http.ResponseWriter, _ *http.Request) { grantToken(w, granted.Add(1)) }))
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Amz-Security-Token") == "1" {
			refuse(w, http.StatusBadRequest, "ExpiredToken")
		}
	})
	store := open(t, s.storeURL("p"))
	wantOnly(t, store.Create(t.Context(), "a", nil), nil, "will be renewed")
	kit.Check(t, store.Create(t.Context(), "a", nil))
}

// An outage takes the token service away too. The writer's own directory still opens.
func TestRoleInAnOutage(t *testing.T) {
	var isDown atomic.Bool
	useRole(t, serve(t, func(w http.ResponseWriter, _ *http.Request) {
		if isDown.Load() {
			panic(http.ErrAbortHandler)
		}
		grantToken(w, 1)
	}))
	s, dir := serve(t, new(fake).handle), t.TempDir()
	start := func() *stream.Engine {
		return kit.Must(stream.Open(dir, &stream.Options{Remote: &stream.Remote{Store: open(t, s.storeURL("p"))}}))(t)
	}
	kit.Check(t, start().Close())
	isDown.Store(true)
	wantOnly(t, open(t, s.storeURL("p")).Create(t.Context(), "a", nil), nil, "cannot fetch credentials")

	kit.LongOnly(t, "waits for the store for seconds")
	eng := start()
	isDown.Store(false)
	kit.Check(t, eng.Close())
}
