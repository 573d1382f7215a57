package bucket

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// location is what a URL says.
type location struct {
	dir string // of a file URL, which has no other field

	bucket        string
	prefix        string // empty, or ends in a slash
	endpoint      string
	region        string
	virtualHosted bool
	unfenced      bool
	google        bool
	sse, kmsKey   string
}

// maxPrefixBytes leaves room for the longest name in S3's keys of 1024 bytes.
const maxPrefixBytes = 700

var (
	bucketName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,254}$`)
	kmsKeyID   = regexp.MustCompile(`^[A-Za-z0-9:/._-]{1,1000}$`)
	regionName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9-]{0,62}$`)
)

const credentialsHint = "credentials belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in a role"

// parseURL parses the URL of a store. It repeats no part of the text in its errors, since any part of a malformed URL may be a secret.
// That rules out the errors of package url too.
func parseURL(text string) (location, error) {
	scheme, rest, _ := strings.Cut(text, "://")
	scheme = strings.ToLower(scheme)
	if scheme != "s3" && scheme != "file" {
		return location{}, errors.New("it must have the form s3://name/prefix or file:///path")
	}
	// A secret key may contain slashes, which would make it look like a path.
	if scheme == "s3" && strings.Contains(rest, "@") {
		return location{}, errors.New(`it contains "@": ` + credentialsHint)
	}
	u, err := url.Parse(text)
	switch {
	case err != nil:
		return location{}, errors.New(`it is malformed: check the name, and write "%" as %25`)
	case strings.Contains(rest, "#"):
		return location{}, errors.New(`it contains "#": write that as %23`)
	case scheme == "file":
		return parseFileURL(u)
	}
	return parseBucketURL(u)
}

func parseFileURL(u *url.URL) (location, error) {
	switch {
	case u.Host != "" || u.User != nil || u.Path == "":
		return location{}, errors.New("a directory needs three slashes and an absolute path, as in file:///mnt/copy")
	case u.RawQuery != "":
		return location{}, errors.New("a file URL takes no parameters")
	case filepath.VolumeName(u.Path[1:]) != "": // file:///C:/copy, on Windows
		return location{dir: u.Path[1:]}, nil
	}
	return location{dir: u.Path}, nil
}

func parseBucketURL(u *url.URL) (location, error) {
	if !bucketName.MatchString(u.Host) {
		return location{}, errors.New(`"s3://" must be followed by a bucket's name; a server goes into ?endpoint=`)
	}
	prefix, err := parsePrefix(u.Path)
	if err != nil {
		return location{}, err
	}
	parameters, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return location{}, errors.New(`its parameters are malformed: join them with "&"`)
	}
	at := location{bucket: u.Host, prefix: prefix}
	for name, values := range parameters {
		if err := at.set(name, values[0]); err != nil {
			return location{}, err
		}
		if len(values) > 1 {
			return location{}, fmt.Errorf("it has the parameter %s twice", name)
		}
	}
	if at.kmsKey != "" {
		at.sse = cmp.Or(at.sse, "aws:kms")
	}
	if at.kmsKey != "" && at.sse == "AES256" {
		return location{}, errors.New("sse=AES256 takes no kms-key")
	}
	return at, nil
}

// parsePrefix refuses what servers and proxies would rewrite, so that a listing shows the keys as they were sent.
func parsePrefix(path string) (string, error) {
	prefix := strings.Trim(path, "/")
	if prefix == "" {
		return "", nil
	}
	if len(prefix) > maxPrefixBytes || !utf8.ValidString(prefix) || strings.ContainsFunc(prefix, unicode.IsControl) {
		return "", fmt.Errorf("the prefix must be text of at most %d bytes, without control characters", maxPrefixBytes)
	}
	for part := range strings.SplitSeq(prefix, "/") {
		if part == "" || part == "." || part == ".." {
			return "", errors.New(`a part of the prefix is empty, "." or ".."`)
		}
	}
	return prefix + "/", nil
}

func (l *location) set(name, value string) (err error) {
	switch name {
	case "endpoint":
		l.endpoint = value
		return checkEndpoint(value)
	case "region":
		l.region = value
		if !regionName.MatchString(value) {
			return errors.New("region must be a name such as eu-west-1")
		}
	case "virtual-hosted":
		l.virtualHosted, err = parseSwitch(name, value)
	case "unfenced":
		l.unfenced, err = parseSwitch(name, value)
	case "google":
		l.google, err = parseSwitch(name, value)
	case "sse":
		l.sse = value
		if value != "AES256" && value != "aws:kms" && value != "aws:kms:dsse" {
			return errors.New("sse must be AES256, aws:kms or aws:kms:dsse")
		}
	case "kms-key":
		l.kmsKey = value
		if !kmsKeyID.MatchString(value) {
			return errors.New("kms-key must be the id, the alias, the ARN or the name of a key")
		}
	default:
		return errors.New("it has a parameter other than endpoint, region, virtual-hosted, sse, kms-key, google and unfenced; " + credentialsHint)
	}
	return err
}

// parseSwitch takes a parameter without a value as true.
func parseSwitch(name, value string) (bool, error) {
	if value == "" {
		return true, nil
	}
	on, err := strconv.ParseBool(value)
	if err != nil {
		return false, fmt.Errorf("%s takes no value, true or false", name)
	}
	return on, nil
}

func checkEndpoint(endpoint string) error {
	if strings.Contains(endpoint, "@") {
		return errors.New(`the endpoint contains "@": ` + credentialsHint)
	}
	u, err := url.Parse(endpoint)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || strings.ContainsAny(endpoint, "?#") {
		return errors.New("the endpoint must have the form https://host:port or http://host:port")
	}
	return nil
}
