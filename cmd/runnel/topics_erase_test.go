package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The command names the keys without a value, erases nothing in a dry run, and notes a key that a shell may have changed.
func TestTopicsErase(t *testing.T) { ownedTranscripts(t, "topics.erase", nil) }

// unusualKeys need quotes, or come close to it.
var unusualKeys = []string{
	"", " ", "ann ", "a", "a\x00b", "\x00", "\xff\xfe", "a\tb", "a\nb", "a\r", `\N`, `a\b`, `$'a'`, `$'`, "'", `"a"`, "\ufeffa", "Zoë", "\u202e", "-",
}

func fillUnusualKeys(t *testing.T, e *stream.Engine) {
	kit.Check(t, e.Admin().CreateTopic(t.Context(), "people", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
	for _, key := range unusualKeys {
		streamtest.ProduceRecords(t, e, "people", stream.Record{Key: []byte(key), Value: []byte("secret")})
	}
}

// The keys that consume prints are found again, however their file was saved.
func TestEraseReadsWhatConsumePrints(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, socket, fillUnusualKeys)
	list := strings.ReplaceAll(f.expect("consume $DIR people --print-key", 0), "\tsecret", "")
	windows := strings.ReplaceAll(list, "\n", "\r\n")
	for name, text := range map[string]string{
		"as printed":       list,
		"no final newline": strings.TrimSuffix(list, "\n"),
		"empty lines":      "\n" + strings.ReplaceAll(list, "\n", "\n\r\n"),
		"padded quotes":    strings.Replace(list, "$''\n", "$''  \n", 1),
		"CRLF":             windows,
		"joined":           byteOrderMark + windows + byteOrderMark + windows,
		"UTF-16LE":         kit.Must(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(windows))(t),
		"UTF-16BE":         kit.Must(unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String(list))(t),
	} {
		kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "keys"), []byte(text), 0o600))
		stdout, _, _ := f.run("topics erase $DIR people --key-file $TMP/keys --dry-run", "")
		kit.Eq(t, name, stdout, "20 values would be erased from people\n")
	}
	stdout, _, _ := f.run("topics erase $DIR people --key-file -", windows)
	kit.Eq(t, "result", stdout, "20 values erased from people; none is left\n")
	kit.Eq(t, "values", strings.Count(f.expect("consume $DIR people", 0), "secret"), 0)
}

// A key that may have been pasted and cut is erased, since a script may mean it. The output names the other key.
func TestEraseOfAPastedKey(t *testing.T) {
	f := newFixture(t, socket, fillUnusualKeys)
	f.expect("topics erase $DIR people --key a", 0, `has the key $'a\x00b'`, "1 value erased from people; another key may have been meant")
}

// With --servers the keys without a value are named too, although the values of the others are still there.
func TestEraseOnServers(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, fillUnusualKeys)
		const erase = "topics erase --servers $BROKER people "
		f.expect(erase+"--key a --dry-run", 0, `the key $'a\x00b'`)
		f.expect(erase+"--key Zoë --key Zoe --dry-run", 0, "1 value would be erased", "key Zoe has no value", "the servers have yet to remove")
		kit.Eq(t, "records", len(streamtest.ReadAll(t, f.connect("test", false), "people")), len(unusualKeys))
		f.expect(erase+"--key Zoë --key Zoe", 2, "still there: 1 in people", "key Zoe has no value")
	})
}

// Each key is read back as consume and the notes print it, and no input makes the reader panic.
func FuzzKeyFile(f *testing.F) {
	for _, key := range unusualKeys {
		f.Add([]byte(key))
	}
	f.Fuzz(func(t *testing.T, key []byte) {
		_, _ = readKeys(bytes.NewReader(key))
		key = append([]byte{}, key...)
		for _, separator := range []string{"\t", "\t "} {
			line := appendField(nil, key, separator)
			keys, err := readKeys(bytes.NewReader(line))
			if err != nil || len(keys) != 1 || keys[0] == nil || !bytes.Equal(keys[0], key) {
				t.Fatalf("%q is printed as %s, and read as %q: %v", key, line, keys, err)
			}
		}
	})
}
