package kit

import (
	"fmt"
	"strings"
	"testing"
)

// PinProtocol compares the description of a protocol with the content of its golden file, whose first line has the protocol's version.
// It fails if the description has changed and the version has not. It also fails if only the version has changed, since a new version
// stops processes from working together during a deploy. Otherwise it returns what the file should contain.
func PinProtocol(t testing.TB, golden []byte, version int, description string) []byte {
	t.Helper()
	header := fmt.Sprint("version ", version)
	pinnedHeader, pinned, _ := strings.Cut(string(golden), "\n")
	switch {
	case header == pinnedHeader && description != pinned:
		t.Fatalf("the protocol has changed, so raise its version, and run this test with -rewrite. If only a name or a sample has changed, "+
			"or no release has %s yet, delete the golden file instead.\n%s", header, firstDifference(description, pinned))
	case header != pinnedHeader && description == pinned:
		t.Fatalf("the protocol has not changed, so keep %s. If the same bytes have a new meaning, delete the golden file, and run "+
			"this test with -rewrite", pinnedHeader)
	}
	return []byte(header + "\n" + description)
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
