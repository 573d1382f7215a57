package bucket

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

const googleEndpoint = "https://storage.googleapis.com"

var googleKeyName = regexp.MustCompile(`^projects/[^/]+/locations/[^/]+/keyRings/[^/]+/cryptoKeys/[^/]+$`)

// googleSigner turns requests into those of Google Cloud Storage. Google ignores If-None-Match in a write, and has a header of its own
// for it. A request with such a header must have none of Amazon's, so it needs Google's form of the signature too.
type googleSigner struct{}

func (googleSigner) SignHTTP(
	_ context.Context, key aws.Credentials, r *http.Request, payloadHash, _, _ string, now time.Time, _ ...func(*v4.SignerOptions),
) error {
	if name := r.Header.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"); name != "" {
		r.Header.Set("X-Goog-Encryption-Kms-Key-Name", name)
	}
	maps.DeleteFunc(r.Header, func(name string, _ []string) bool { return strings.HasPrefix(strings.ToLower(name), "x-amz-") })
	if r.Header.Get("If-None-Match") == "*" {
		r.Header.Del("If-None-Match")
		r.Header.Set("X-Goog-If-Generation-Match", "0")
	}
	instant := now.UTC().Format("20060102T150405Z")
	r.Header.Set("X-Goog-Date", instant)
	r.Header.Set("X-Goog-Content-Sha256", payloadHash)
	query := r.URL.Query()
	query.Del("x-id") // the SDK's name of the operation
	r.URL.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20")

	// Google's front end changes other headers, such as Accept-Encoding, before it checks the signature.
	signed := map[string]string{"host": cmp.Or(r.Host, r.URL.Host)}
	for name := range r.Header {
		if lower := strings.ToLower(name); strings.HasPrefix(lower, "x-goog-") || lower == "content-md5" {
			signed[lower] = r.Header.Get(name)
		}
	}
	names := slices.Sorted(maps.Keys(signed))
	var canonical strings.Builder
	canonical.WriteString(r.Method + "\n" + r.URL.EscapedPath() + "\n" + r.URL.RawQuery + "\n")
	for _, name := range names {
		canonical.WriteString(name + ":" + signed[name] + "\n")
	}
	canonical.WriteString("\n" + strings.Join(names, ";") + "\n" + payloadHash)

	const algorithm = "GOOG4-HMAC-SHA256"
	scope := []string{instant[:len("20060102")], "auto", "storage", "goog4_request"}
	text := fmt.Sprintf("%s\n%s\n%s\n%x", algorithm, instant, strings.Join(scope, "/"), sha256.Sum256([]byte(canonical.String())))
	signature := []byte("GOOG4" + key.SecretAccessKey)
	for _, part := range append(slices.Clone(scope), text) {
		mac := hmac.New(sha256.New, signature)
		mac.Write([]byte(part))
		signature = mac.Sum(nil)
	}
	r.Header.Set("Authorization", fmt.Sprintf("%s Credential=%s/%s, SignedHeaders=%s, Signature=%x",
		algorithm, key.AccessKeyID, strings.Join(scope, "/"), strings.Join(names, ";"), signature))
	return nil
}
