package versus

import (
	"errors"
	"runtime"
	"testing"
)

// Runnel and the machine do every row that they take part in, and pass the verifier.
func TestOwnSystems(t *testing.T) {
	for _, s := range append(withOwnSystems(nil), consumerMode("Borrow")) {
		for _, key := range TriedRows {
			err := Try(t.Context(), s, key, t.TempDir())
			elsewhere := errors.Is(err, errors.ErrUnsupported) && runtime.GOOS != "linux"
			if err != nil && !errors.Is(err, ErrNotTaken) && !elsewhere {
				t.Errorf("%s, %s: %v", s.Name, key, err)
			}
		}
	}
}
