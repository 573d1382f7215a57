package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var (
	oldKey = strings.Repeat("0a", 32)
	newKey = strings.Repeat("1b", 32)
)

// Keys are read as editors and shells write them.
func TestParseKeys(t *testing.T) {
	utf16 := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder()
	for _, text := range []string{
		newKey + "," + oldKey,
		" " + strings.ToUpper(newKey) + ", " + oldKey + "\n\n",
		"\ufeff" + newKey + "\r\n" + oldKey + "\r\n",
		kit.Must(utf16.String(newKey + "\r\n" + oldKey + "\r\n"))(t),
	} {
		keys := kit.Must(parseKeys("the text", text))(t)
		kit.Eq(t, "keys", fmt.Sprintf("%x", keys), "["+newKey+" "+oldKey+"]")
	}
}

// Any text gives whole keys, or an error that does not repeat it.
func FuzzParseKeys(f *testing.F) {
	for _, text := range []string{"", "\ufeff\r\n", newKey, newKey[2:], newKey + "00", "0x" + newKey[2:], "\xff\xfe0"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		keys, err := parseKeys("the text", text)
		kit.Eq(t, "has keys", len(keys) > 0, err == nil)
		kit.Eq(t, "shows a key", strings.Contains(fmt.Sprint(err), newKey[:4]), false)
		for _, key := range keys {
			kit.Eq(t, "bytes of a key", len(key), 32)
		}
	})
}

// Each command takes keys from a file or the environment, the first key encrypts, and no output has a key (R7).
func TestRemoteKeys(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, fillOrders)
	for name, text := range map[string]string{
		"old": oldKey, "new": newKey, "both": newKey + "\n" + oldKey, "short": oldKey + " " + newKey[1:], "empty": "\n",
		"huge": strings.Repeat(oldKey+"\n", 2000),
	} {
		kit.Check(t, os.WriteFile(filepath.Join(f.tmp, name), []byte(text), 0o600))
	}
	var output string
	for _, file := range []string{"old", "both"} {
		s := f.serveRemote("$DIR --remote-key-file $TMP/" + file)
		s.await(listening)
		kit.Eq(t, "exit status", s.interrupt(), 0)
		output += s.String()
	}

	const serve = "serve $TMP/served --listen 127.0.0.1:0 --remote $URL"
	for _, command := range []string{"remote list $URL", "remote verify $URL", "restore $URL $TMP/restored", serve} {
		withFile := command + " --remote-key-file "
		output += f.expect(command, exitDamage, "encrypted")
		output += f.expect(withFile+"$TMP/old", exitDamage, "wrong key")
		output += f.expect(withFile+"$TMP/short", exitError, "key 2 of --remote-key-file")
		output += f.expect(withFile+"$TMP/empty", exitError, "has no key")
		output += f.expect(withFile+"$TMP/huge", exitError, "larger than")
		output += f.expect(withFile+newKey, exitError, "cannot read")
		output += f.expect(withFile+`""`, exitError, "cannot read")
		output += f.expect(command+" --remote-key="+newKey, exitError, "use --remote-key-file")
	}
	t.Setenv(keyVariable, "")
	output += f.expect("remote list $URL", exitError, "$RUNNEL_REMOTE_KEY is set, but has no key")
	output += f.expect("remote verify $URL --remote-key-file $TMP/new --remote-key-file $TMP/old", 0, "no damage")
	t.Setenv(keyVariable, newKey+","+oldKey)
	output += f.expect("restore $URL $TMP/restored", 0, "restored 2 topics")
	output += f.expect("serve --help", 0)
	if strings.Contains(output, oldKey[:16]) || strings.Contains(output, newKey[:16]) {
		t.Errorf("the output has a key:\n%s", output)
	}
}
