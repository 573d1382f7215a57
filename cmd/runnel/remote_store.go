package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/remote/bucket"
)

const (
	// keyVariable holds the keys of a remote copy. A flag would show them in the process list.
	keyVariable = "RUNNEL_REMOTE_KEY"
	keyDigits   = 64
	// maxKeyFileBytes limits the reading of a key file, which may be an endless file such as /dev/urandom.
	maxKeyFileBytes = 64 << 10
)

const storeHelp = `URL is s3://name/prefix or file:///path. For another service than Amazon's, add ?endpoint=https://host:port.
Credentials come from $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY, from ~/.aws, or from the machine's role.
On a system without root certificates, runnel uses a built-in copy of Mozilla's.
Keys for encryption come from --remote-key-file or $` + keyVariable + `: 64 hexadecimal digits each, the newest first.
White space or commas separate them. The first encrypts, and all decrypt. An empty file or variable is an error.`

var (
	// A scheme has at least two letters, since C://data is a path on Windows.
	urlScheme = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9+]+://`)
	// urlWithSecrets matches a store's URL that has a user or parameters.
	urlWithSecrets = regexp.MustCompile(`(?i)s3://[^\s"]*[@?][^\s"]*`)
)

func isURL(argument string) bool { return urlScheme.MatchString(argument) }

// hideURLSecrets shortens the URLs in a message that may hold credentials. Errors of usage quote a misplaced argument.
func hideURLSecrets(message string) string {
	return urlWithSecrets.ReplaceAllString(message, "s3://…")
}

// storeFlags are the flags of each command that opens a remote store.
type storeFlags struct {
	keyFiles []string // see readKeys
}

func (f *storeFlags) addFlags(c *cobra.Command) {
	// The flag's parser accepts everything, because its errors would repeat the value.
	c.Flags().StringArrayVar(&f.keyFiles, "remote-key-file", nil,
		"the `file` with the keys that encrypt the remote copy (default: those in $"+keyVariable+", or none)")
}

// open returns the store at a URL, with encryption if there are keys. It sends no request.
func (f *storeFlags) open(ctx context.Context, url string) (remote.Store, error) {
	keys, err := f.readKeys()
	if err != nil {
		return nil, err
	}
	store, err := bucket.Open(ctx, url)
	if err != nil || len(keys) == 0 {
		return store, err
	}
	return remote.Encrypt(store, keys[0], keys[1:]...)
}

// readKeys returns the keys of all files in their order, or else those of the environment.
func (f *storeFlags) readKeys() (all [][]byte, _ error) {
	if text, isSet := os.LookupEnv(keyVariable); isSet && len(f.keyFiles) == 0 {
		return parseKeys("$"+keyVariable, text)
	}
	for _, name := range f.keyFiles {
		text, err := readKeyFile(name)
		if withName, ok := errors.AsType[*fs.PathError](err); ok {
			err = withName.Err // the name may be a key that was given in place of its file
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read the file of --remote-key-file: %w", err)
		}
		keys, err := parseKeys("--remote-key-file", text)
		if err != nil {
			return nil, err
		}
		all = append(all, keys...)
	}
	return all, nil
}

func readKeyFile(name string) (string, error) {
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxKeyFileBytes+1))
	if len(text) > maxKeyFileBytes {
		return "", fmt.Errorf("it is larger than %s", formatSize(maxKeyFileBytes))
	}
	return string(text), err
}

// parseKeys reads keys between white space or commas. Its errors name the source, and repeat no part of the text. A text
// without keys is an error, so that a secret which was not filled in does not switch the encryption off.
func parseKeys(source, text string) (keys [][]byte, _ error) {
	// Windows' editors and shells write a byte order mark, and some write UTF-16.
	text, _, err := transform.String(unicode.BOMOverride(transform.Nop), text)
	if err != nil {
		return nil, fmt.Errorf("%s is not text", source)
	}
	for i, word := range strings.Fields(strings.ReplaceAll(text, ",", " ")) {
		key, err := hex.DecodeString(word)
		if err != nil || len(word) != keyDigits {
			return nil, fmt.Errorf("key %d of %s is not %d hexadecimal digits; 'openssl rand -hex 32' makes a key",
				i+1, source, keyDigits)
		}
		keys = append(keys, key)
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("%s is set, but has no key", source)
	}
	return keys, nil
}
