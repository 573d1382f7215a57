package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const killAt = "OUTBOX_KILL_AT"

// TestMain runs the program instead of the tests if the environment names a step, and kills it there.
func TestMain(m *testing.M) {
	if os.Getenv(killAt) == "" {
		os.Exit(m.Run())
	}
	reached = func(step string) {
		if step == os.Getenv(killAt) {
			fmt.Print("killed")
			if self, err := os.FindProcess(os.Getpid()); err != nil || self.Kill() != nil {
				panic("cannot kill the process")
			}
			select {}
		}
	}
	main()
}

// After a kill at any step and a restart, an order is stored and shipped once, or neither. So are its neighbours.
func TestBothOrNeither(t *testing.T) {
	for _, c := range []struct{ step, orders, outbox, shipments string }{ // the tables right after the kill
		{"order inserted", "a", "", "a"},
		{"job inserted", "a", "", "a"},
		{"order committed", "ab", "b", "a"},
		{"job produced", "ab", "b", "a"},
		{"row deleted", "ab", "", "a"},
		{"job delivered", "ab", "", "a"},
		{"key inserted", "ab", "", "a"},
		{"shipment inserted", "ab", "", "a"},
		{"shipment committed", "ab", "", "ab"},
		{"job accepted", "ab", "", "ab"},
	} {
		t.Run(c.step, func(t *testing.T) {
			dir := t.TempDir()
			require(t, run(t.Context(), dir, "a"))

			child := exec.CommandContext(t.Context(), os.Args[0], "-dir", dir, "b")
			child.Env = append(os.Environ(), killAt+"="+c.step)
			if out, err := child.CombinedOutput(); err == nil || string(out) != "killed" {
				t.Fatalf("the program was not killed at the step: %v\n%s", err, out)
			}
			wantTables(t, dir, c.orders, c.outbox, c.shipments)

			require(t, run(t.Context(), dir, "c"))
			wantTables(t, dir, c.orders+"c", "", c.orders+"c")
		})
	}
}

// An order whose job is too large is refused as a whole and blocks no other. Equal orders are not duplicates.
func TestRefusedOrder(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new #1 100%")
	if run(t.Context(), dir, strings.Repeat("x", 2<<20)) == nil {
		t.Fatal("the order was not refused")
	}
	require(t, run(t.Context(), dir, "a", "", "a"))
	wantTables(t, dir, "aa", "", "aa")
}

// wantTables checks the items of three tables, each sorted and joined.
func wantTables(t *testing.T, dir, orders, outbox, shipments string) {
	t.Helper()
	db, err := openDB(dir)
	require(t, err)
	defer db.Close()
	var got [3]string
	require(t, db.QueryRow(`SELECT
		(SELECT ifnull(group_concat(item, '' ORDER BY item), '') FROM orders),
		(SELECT ifnull(group_concat(job, '' ORDER BY job), '') FROM outbox),
		(SELECT ifnull(group_concat(item, '' ORDER BY item), '') FROM shipments)`).Scan(&got[0], &got[1], &got[2]))
	if want := [3]string{orders, outbox, shipments}; got != want {
		t.Fatalf("orders, outbox and shipments: got %q, want %q", got, want)
	}
}

func require(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
