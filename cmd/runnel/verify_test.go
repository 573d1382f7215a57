package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
)

// damageOrders overwrites a byte of the second record of orders-0, and returns the segment's path.
func (f *fixture) damageOrders() string {
	name := filepath.Join(f.dir, "topics", "orders-0", "00000000000000000000.log")
	file := testkit.Must(os.OpenFile(name, os.O_WRONLY, 0))(f.t)
	testkit.Must(file.WriteAt([]byte("X"), 150))(f.t)
	testkit.Check(f.t, file.Close())
	return name
}

// Verify asks a running program, and is incomplete without its socket. Repair and import refuse to run beside it.
func TestVerifyRunning(t *testing.T) {
	for m, healthy := range map[mode]int{socket: 0, beside: exitError} {
		f := newFixture(t, m, fillOrders)
		_, _, status := f.run("verify $DIR", "")
		testkit.Eq(t, "exit status without damage", status, healthy)
		f.damageOrders()
		f.transcript("verify." + string(m))
	}
}

// Damage is found, shown and repaired. A backup's hard link keeps the old bytes.
func TestRepair(t *testing.T) {
	f := newFixture(t, closed, fillOrders)
	f.mask(`topic_id="\S+"`, "topic_id=ID")
	link := filepath.Join(f.tmp, "link")
	testkit.Check(t, os.Link(f.damageOrders(), link))
	before := testkit.Must(os.ReadFile(link))(t)
	f.transcript("repair")
	testkit.Eq(t, "the linked file", testkit.Must(os.ReadFile(link))(t), before)
}
