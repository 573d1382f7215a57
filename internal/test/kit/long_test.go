package kit

import (
	"flag"
	"strconv"
	"testing"
)

// setFlags sets -long and -scale until the test ends.
func setFlags(t *testing.T, long bool, factor float64) {
	oldLong, oldScale := *longForm, *scale
	t.Cleanup(func() { *longForm, *scale = oldLong, oldScale })
	*longForm, *scale = long, factor
}

// Rounds and samples follow both flags, and never fall to nothing.
func TestScale(t *testing.T) {
	for _, c := range []struct {
		long          bool
		scale         float64
		rounds, oneIn int
	}{
		{false, 1, 4, 4},
		{true, 1, 100, 100},
		{true, 2.5, 250, 40},
		{false, 10, 40, 1},
		{true, 0, 1, 100},
	} {
		setFlags(t, c.long, c.scale)
		if rounds, oneIn := Rounds(4, 100), OneIn(4, 100); rounds != c.rounds || oneIn != c.oneIn {
			t.Errorf("%+v: %d rounds, one in %d", c, rounds, oneIn)
		}
	}
}

// Long tests and long sizes are used with -long, and only then.
func TestLongOnlyAndSize(t *testing.T) {
	for _, long := range []bool{false, true} {
		setFlags(t, long, 1)
		ran := false
		t.Run("", func(t *testing.T) {
			LongOnly(t, "tests the switch")
			ran = true
		})
		if size := Size(false, true); ran != long || size != long {
			t.Errorf("-long=%t: long test ran: %t, long size used: %t", long, ran, size)
		}
	}
}

// Only -short skips a slow test. A pattern for -run does not bring it back, and neither does -long.
func TestSlowFollowsShort(t *testing.T) {
	defer flag.Set("test.short", strconv.FormatBool(testing.Short()))
	defer flag.Set("test.run", flag.Lookup("test.run").Value.String())
	for _, isShort := range []bool{false, true} {
		for _, pattern := range []string{"", "."} {
			for _, long := range []bool{false, true} {
				setFlags(t, long, 1)
				Check(t, flag.Set("test.short", strconv.FormatBool(isShort)))
				Check(t, flag.Set("test.run", pattern))
				ran := false
				t.Run("", func(t *testing.T) {
					Slow(t)
					ran = true
				})
				if ran == isShort {
					t.Errorf("-short=%t -run=%q -long=%t: the slow test ran: %t", isShort, pattern, long, ran)
				}
			}
		}
	}
}
