package bucket

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

var googleAuthorization = regexp.MustCompile(
	`^GOOG4-HMAC-SHA256 Credential=` + realminio.AccessKey + `/(\d{8}/auto/storage/goog4_request), SignedHeaders=(\S+), Signature=(\w+)$`)

func hasGoogleSignature(r *http.Request) bool {
	match := googleAuthorization.FindStringSubmatch(r.Header.Get("Authorization"))
	if match == nil {
		return false
	}
	scope, names := match[1], match[2]
	path, query, _ := strings.Cut(r.RequestURI, "?")
	lines := []string{r.Method, path, query}
	r.Header.Set("Host", r.Host)
	for name := range strings.SplitSeq(names, ";") {
		lines = append(lines, name+":"+r.Header.Get(name))
	}
	request := sha256.Sum256([]byte(strings.Join(append(lines, "", names, r.Header.Get("X-Goog-Content-Sha256")), "\n")))
	sign := func(key []byte, text string) []byte {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(text))
		return mac.Sum(nil)
	}
	key := sign(sign(sign(sign([]byte("GOOG4"+realminio.SecretKey), scope[:8]), "auto"), "storage"), "goog4_request")
	text := strings.Join([]string{"GOOG4-HMAC-SHA256", r.Header.Get("X-Goog-Date"), scope, hex.EncodeToString(request[:])}, "\n")
	return hex.EncodeToString(sign(key, text)) == match[3]
}

// asGoogle gives a fake the rules of Google Cloud Storage.
func asGoogle(f *fake) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Accept-Encoding", r.Header.Get("Accept-Encoding")+",gzip(gfe)")
		for name := range r.Header {
			if strings.HasPrefix(name, "X-Amz-") {
				refuse(w, http.StatusBadRequest, "ExcessHeaderValues")
				return
			}
		}
		if !hasGoogleSignature(r) || r.URL.Query().Has("x-id") {
			refuse(w, http.StatusForbidden, "SignatureDoesNotMatch")
			return
		}
		r.Header.Del("If-None-Match")
		if r.Header.Get("X-Goog-If-Generation-Match") == "0" {
			r.Header.Set("If-None-Match", "*")
		}
		f.handle(w, r)
	}
}

func TestGoogle(t *testing.T) {
	s := serve(t, asGoogle(new(fake)))
	conformObjects(t, open(t, s.storeURL("a%20b+c/ü")+"&google"))
	wantError(t, open(t, s.storeURL("p")).Create(t.Context(), "a", nil), nil, "ExcessHeaderValues")

	_, isGoogle := open(t, "s3://name/p?endpoint="+googleEndpoint).(*store).client.Options().HTTPSignerV4.(googleSigner)
	kit.Eq(t, "its endpoint selects the dialect", isGoogle, true)
}
