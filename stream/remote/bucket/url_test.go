package bucket

import (
	"fmt"
	"path"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var goodURLs = map[string]location{
	"s3://name":                {bucket: "name"},
	"S3://name/":               {bucket: "name"},
	"s3://name/a/B%20c%40/":    {bucket: "name", prefix: "a/B c@/"},
	"s3://name?unfenced":       {bucket: "name", unfenced: true},
	"s3://name?unfenced=false": {bucket: "name"},
	"file:///mnt/a@b%20c":      {dir: "/mnt/a@b c"},
	"s3://name/a?endpoint=http://127.0.0.1:1&region=auto&virtual-hosted": {
		bucket: "name", prefix: "a/", endpoint: "http://127.0.0.1:1", region: "auto", virtualHosted: true,
	},
}

// badURLs has the text that each error must contain.
var badURLs = map[string]string{
	"":                               "must have the form",
	"/mnt/SECRET":                    "must have the form",
	"https://key:SECRET@127.0.0.1/a": "must have the form",
	"s3://key:SECRET@name/a":         "AWS_SECRET_ACCESS_KEY",
	"s3://key:1/SECRET@name/a":       "AWS_SECRET_ACCESS_KEY",
	"s3://key:SECRET/a":              "malformed",
	"s3://name/SECRET%":              "malformed",
	"s3://name/a#SECRET":             `contains "#"`,
	"s3:///SECRET":                   "bucket's name",
	"s3://127.0.0.1:1/SECRET":        "?endpoint=",
	"s3://name/a/../SECRET":          "a part of the prefix",
	"s3://name/a//SECRET":            "a part of the prefix",
	"s3://name/SECRET%1b":            "control characters",
	"s3://name?secret-key=SECRET":    "AWS_SECRET_ACCESS_KEY",
	"s3://name?SECRET":               "a parameter other than",
	"s3://name?region=a;SECRET":      "parameters are malformed",
	"s3://name?region=a&region=b":    "region twice",
	"s3://name?region=SECRET/":       "region must be",
	"s3://name?unfenced=SECRET":      "unfenced takes",
	"s3://name?endpoint=SECRET:9000": "endpoint must have the form",
	"file://SECRET/a":                "three slashes",
	"file://key:SECRET@/a":           "three slashes",
	"file://":                        "three slashes",
	"file:///a?SECRET":               "no parameters",

	"s3://name?endpoint=http://key:SECRET%40127.0.0.1": "AWS_SECRET_ACCESS_KEY",
	"s3://name?endpoint=http://127.0.0.1?token=SECRET": "endpoint must have the form",
}

func TestParseURL(t *testing.T) {
	for url, want := range goodURLs {
		kit.Eq(t, url, kit.Must(parseURL(url))(t), want)
	}
}

func TestBadURLIsExplainedAndNotRepeated(t *testing.T) {
	for url, text := range badURLs {
		_, err := Open(t.Context(), url)
		wantError(t, err, kafka.ErrInvalidConfig, text)
		shown := strings.ReplaceAll(err.Error(), "AWS_SECRET_ACCESS_KEY", "")
		kit.Eq(t, fmt.Sprintf("%q shows the secret", err), strings.Contains(shown, "SECRET"), false)
	}
}

// An accepted URL names a directory or a bucket, has no credentials, and has a prefix that no server rewrites.
func FuzzURL(f *testing.F) {
	for url := range goodURLs {
		f.Add(url)
	}
	for url := range badURLs {
		f.Add(url)
	}
	f.Fuzz(func(t *testing.T, url string) {
		at, err := parseURL(url)
		if err != nil {
			return
		}
		key := "/" + at.prefix + "a"
		if (at.dir == "") == (at.bucket == "") || strings.Contains(at.bucket+at.endpoint, "@") || path.Clean(key) != key {
			t.Errorf("%q is accepted as %+v", url, at)
		}
	})
}
