package bucket

import (
	"io/fs"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

const googleKey = "projects/example.com:shop/locations/eu/keyRings/ring/cryptoKeys/copy"

var (
	deniedKey    = answer{403, "AccessDenied", "Permission denied on Cloud KMS key."}
	accessDenied = answer{403, "AccessDenied", "Access denied."}
)

// googleBucket counts the uploads that it accepts, apart from probes.
type googleBucket struct {
	objects        fake
	key, uploads   obstacle // for the uploads that name a key, and for all
	keyed, unkeyed atomic.Int64
	keyTries       atomic.Int64
}

func namesKey(r *http.Request) bool {
	const header = "x-goog-encryption-kms-key-name"
	return r.Header.Get(header) != "" && strings.Contains(r.Header.Get("Authorization"), header)
}

func (g *googleBucket) open(t *testing.T, parameters string) remote.Store {
	accept := func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !isUpload(r) || strings.Contains(r.URL.Path, "/probes/"):
		case namesKey(r):
			kit.Contains(t, parameters, "kms-key="+r.Header.Get("X-Goog-Encryption-Kms-Key-Name"))
			g.keyed.Add(1)
		default:
			g.unkeyed.Add(1)
		}
		asGoogle(&g.objects)(w, r)
	}
	triesKey := func(r *http.Request) bool { return namesKey(r) && g.keyTries.Add(1) > 0 }
	return openInProcess(t, g.uploads.before(g.key.before(accept, triesKey), isUpload), "&google"+parameters)
}

// Each upload of an engine names the key, under the signature.
func TestGoogleGetsTheKey(t *testing.T) {
	for _, more := range []string{"", "&unfenced"} {
		synctest.Test(t, func(t *testing.T) {
			var g googleBucket
			store := g.open(t, "&kms-key=projects/shop/locations/eu/keyRings/ring/cryptoKeys/copy"+more)
			s := newShop(t, store).open().take(3, 500<<10).ship()
			kit.Check(t, s.alert())
			s.close()
			if g.keyed.Load() == 0 || g.unkeyed.Load() > 0 {
				t.Errorf("%d of %d uploads name the key", g.keyed.Load(), g.keyed.Load()+g.unkeyed.Load())
			}
		})
	}
}

// A new copy does not begin without its key. One that exists goes on, and raises the alert until the key works. (R7)
func TestGoogleRefusesTheKey(t *testing.T) {
	for _, c := range []struct {
		answer
		key  string
		kind error
	}{
		{deniedKey, googleKey, fs.ErrPermission},
		{answer{400, "CloudKmsDisabledKey", "Cloud KMS key is disabled."}, googleKey, stream.ErrInvalidConfig},
		{answer{412, "PreconditionFailed", "A policy forbids this key."}, googleKey, stream.ErrInvalidConfig},
		{answer{400, "InvalidArgument", "Invalid argument."}, "alias/copy", stream.ErrInvalidConfig},
	} {
		synctest.Test(t, func(t *testing.T) {
			var g googleBucket
			g.key.Store(&c.answer)
			sealed := func(parameters string) remote.Store {
				return kit.Must(remote.Encrypt(g.open(t, parameters), make([]byte, 32)))(t)
			}
			store := sealed("&kms-key=" + c.key)
			s := newShop(t, store)
			err := s.tryOpen()
			kit.Says(t, err, c.kind, c.message)
			kit.Contains(t, err.Error(), "kms-key")
			kit.Eq(t, "objects of a new copy", len(g.objects.objects), 0)

			s.use(sealed("")).open().take(3, 1).close()
			s.use(store).open().take(100, 1).ship()
			kit.Says(t, s.alert(), c.kind, c.message)
			g.keyTries.Store(0)
			time.Sleep(3*time.Minute + 30*time.Second)
			kit.Says(t, s.alert(), c.kind, "without its KMS key")
			kit.Eq(t, "tries of the key", g.keyTries.Load(), 3)
			kit.Eq(t, "logged lines", s.log.Count(c.message), 1)

			g.key.Store(nil)
			time.Sleep(time.Minute)
			kit.Check(t, s.alert())
			g.unkeyed.Store(0)
			s.take(1, 1).close()
			kit.Eq(t, "later uploads without the key", g.unkeyed.Load(), 0)
			kit.Eq(t, "orders", ordersIn(t, store), 104)
			for name := range g.objects.objects {
				kit.Eq(t, "a probe is left", strings.Contains(name, "probes/"), false)
			}
		})
	}
}

// A writer and its standby go on when the key is refused later, and the standby has the alert after its takeover. (R7)
func TestGoogleRefusesTheKeyOfAStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g googleBucket
		store := g.open(t, "&kms-key="+googleKey)
		s := newShop(t, store).open()
		next := newShop(t, store)
		standby := next.standBy()
		time.Sleep(time.Second)
		g.key.Store(&deniedKey)
		s.take(1, 1).ship()
		kit.Says(t, s.alert(), fs.ErrPermission, deniedKey.message)
		time.Sleep(time.Minute)
		kit.Contains(t, next.log.String(), deniedKey.message)

		s.close()
		time.Sleep(2 * time.Second)
		kit.Check(t, standby.Ready())
		kit.Says(t, standby.Metrics().Remote.Err, fs.ErrPermission, deniedKey.message)
	})
}

// A short refusal of a key that has worked leaves objects without it. The alert lasts long enough to fire. (R7)
func TestGoogleRefusesTheKeyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g googleBucket
		s := newShop(t, g.open(t, "&kms-key="+googleKey)).open().ship()
		g.key.Store(&deniedKey)
		s.take(1, 1).ship()
		g.key.Store(nil)
		time.Sleep(14 * time.Minute)
		kit.Says(t, s.alert(), fs.ErrPermission, "has stored objects without its KMS key")
		g.unkeyed.Store(0)
		s.take(1, 1).ship()
		kit.Eq(t, "later uploads without the key", g.unkeyed.Load(), 0)
		time.Sleep(2 * time.Minute)
		kit.Check(t, s.alert())
	})
}

// A service may hang up on a large upload that it refuses. Such an upload keeps all later ones waiting. (R7)
func TestGoogleHangsUpOnTheKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g googleBucket
		var large obstacle
		isLarge := func(r *http.Request) bool { return namesKey(r) && r.ContentLength > 10<<10 }
		service := large.before(g.key.before(asGoogle(&g.objects), namesKey), isLarge)
		s := newShop(t, openInProcess(t, service, "&google&kms-key="+googleKey)).open().ship()
		large.Store(&answer{status: statusHangUp})
		g.key.Store(&deniedKey)
		s.take(1, 100<<10).ship()
		kit.Says(t, s.alert(), fs.ErrPermission, deniedKey.message)
	})
}

// No other failure costs an object its key, not even one that ends between two requests. (R7)
func TestGoogleKeepsTheKeyThroughOtherFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g googleBucket
		store := g.open(t, "&kms-key="+googleKey)
		s := newShop(t, store).open().ship()
		for failure, at := range map[answer]*obstacle{
			accessDenied: &g.uploads, {status: statusHangUp}: &g.key, {429, "TooManyRequests", "the quota of Cloud KMS"}: &g.key,
		} {
			at.Store(&failure)
			s.take(1, 1)
			time.Sleep(10 * time.Second)
			wantError(t, s.alert(), nil, failure.message)
			at.Store(nil)
			s.ship()
		}
		kit.Check(t, s.alert())
		s.close()
		g.uploads.Store(&accessDenied)
		kit.Says(t, s.tryOpen(), fs.ErrPermission, "s3:PutObject")
		kit.Eq(t, "uploads without the key", g.unkeyed.Load(), 0)
	})
	synctest.Test(t, func(t *testing.T) {
		var once obstacle
		isFirst := func(r *http.Request) bool { return isUpload(r) && once.Swap(nil) != nil }
		s := newShop(t, openInProcess(t, once.before(asGoogle(new(fake)), isFirst), "&google&kms-key="+googleKey)).open().ship()
		once.Store(&accessDenied)
		s.take(1, 1).ship()
		kit.Eq(t, "it has dropped the key", s.log.Count("KMS key;"), 0)
		kit.Check(t, s.alert())
	})
}

// A copy also exists if its base is damaged. Its writer mends it without the key. (R9)
func TestGoogleRefusesTheKeyOfADamagedCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g googleBucket
		s := newShop(t, g.open(t, "")).open().take(1, 1).close()
		g.objects.objects["p/increments/00000000000000000001"] = []byte("damaged")
		g.key.Store(&deniedKey)
		store := g.open(t, "&kms-key="+googleKey)
		s.use(store).open().ship().close()
		kit.Eq(t, "orders", ordersIn(t, store), 1)
	})
}
