package kit

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"
)

// PinProtocol compares the description of a protocol with a golden file, whose first line has the protocol's version. It fails if the
// description has changed and the version has not, even with rewrite. It also fails if only the version has changed, since a new
// version stops processes from working together during a deploy.
func PinProtocol(t testing.TB, golden string, version int, description string, rewrite bool) {
	t.Helper()
	stored, err := os.ReadFile(golden)
	isNew := errors.Is(err, fs.ErrNotExist)
	if !isNew {
		Check(t, err)
	}
	header := fmt.Sprint("version ", version)
	storedHeader, storedDescription, _ := strings.Cut(string(stored), "\n")
	hasNewVersion, hasChanged := header != storedHeader, description != storedDescription

	switch {
	case hasChanged && !hasNewVersion:
		t.Fatalf("the protocol differs from %s, so raise its version, and rewrite the file. If only a name or a sample has changed, "+
			"or no release has %s yet, delete the file and rewrite it.\n%s", golden, header, firstDifference(description, storedDescription))
	case hasNewVersion && !hasChanged:
		t.Fatalf("the protocol is as in %s, so keep %s. If the same bytes have a new meaning, delete the file and rewrite it",
			golden, storedHeader)
	case hasChanged && !rewrite:
		t.Fatalf("%s lacks %s; rewrite it", golden, header)
	case hasChanged:
		Check(t, os.WriteFile(golden, []byte(header+"\n"+description), 0o644))
	}
}

// firstDifference shows the first line in which two texts differ.
func firstDifference(got, want string) string {
	for got != "" || want != "" {
		var gotLine, wantLine string
		gotLine, got, _ = strings.Cut(got, "\n")
		wantLine, want, _ = strings.Cut(want, "\n")
		if gotLine != wantLine {
			return fmt.Sprintf(" got %s\nwant %s", gotLine, wantLine)
		}
	}
	return ""
}
