package shop_test

import (
	"testing"

	"go.uber.org/goleak"

	_ "github.com/runnelmq/runnel/internal/testkit" // accepts -long
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
