package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestMain(m *testing.M) {
	if os.Getenv(victimEnv) != "" {
		main()
		return
	}
	m.Run()
}

// The order is charged once, by the process that is killed. Both processes ship it, with one token.
func TestOrderSurvivesKill(t *testing.T) {
	var out strings.Builder
	if err := demo(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`^process \d+: charge, with the token \w+
process (\d+): ship, with the token (\w+)
kill -9 (\d+)
process (\d+): ship, with the token (\w+)

the timeline of order-7
(?s:.*)charge +succeeded
(?s:.*)interrupted
(?s:.*)ship +succeeded
`).FindStringSubmatch(out.String())
	if m == nil || m[1] != m[3] || m[1] == m[4] || m[2] != m[5] {
		t.Errorf("the demo printed\n%s", &out)
	}
}
