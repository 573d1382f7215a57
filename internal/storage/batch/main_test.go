package batch

import (
	"testing"

	"go.uber.org/goleak"
)

// Encoders and decoders leak no goroutine, though they are never closed (F1).
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
