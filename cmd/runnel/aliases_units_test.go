package main

import "testing"

// A value that could be misread, and so remove records too early or too late, is left for the setting to refuse.
func TestWithoutUnit(t *testing.T) {
	for _, c := range []struct{ setting, value, want string }{
		{"retention.ms", "7d", "604800000"},
		{"retention.ms", "PT6M", "360000"},
		{"retention.ms", "6M", "6M"},
		{"retention.ms", "6M12h", "6M12h"},
		{"retention.bytes", "1.5kB", "1500"},
		{"retention.bytes", "1,5kB", "1,5kB"},
	} {
		if got := withoutUnit(c.setting, c.value); got != c.want {
			t.Errorf("%s=%s becomes %s, want %s", c.setting, c.value, got, c.want)
		}
	}
}
