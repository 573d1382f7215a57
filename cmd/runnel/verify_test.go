package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// damageOrders overwrites a byte of the second record of orders-0, and returns the segment's path.
func (f *fixture) damageOrders() string {
	name := filepath.Join(f.dir, "topics", "orders-0", "00000000000000000000.log")
	file := kit.Must(os.OpenFile(name, os.O_WRONLY, 0))(f.t)
	kit.Must(file.WriteAt([]byte("X"), 150))(f.t)
	kit.Check(f.t, file.Close())
	return name
}

// Verify asks a running program, and is incomplete without its socket. Repair and import refuse to run beside it.
func TestVerifyRunning(t *testing.T) {
	for m, healthy := range map[mode]int{socket: 0, beside: exitError} {
		f := newFixture(t, m, fillOrders)
		_, _, status := f.run("verify $DIR", "")
		kit.Eq(t, "exit status without damage", status, healthy)
		f.damageOrders()
		f.transcript("verify." + string(m))
	}
}

// Damage is found, shown and repaired. A backup's hard link keeps the old bytes.
func TestRepair(t *testing.T) {
	f := newFixture(t, closed, fillOrders)
	f.mask(`topic_id="\S+"`, "topic_id=ID")
	link := filepath.Join(f.tmp, "link")
	kit.Check(t, os.Link(f.damageOrders(), link))
	before := kit.Must(os.ReadFile(link))(t)
	f.transcript("repair")
	kit.Eq(t, "the linked file", kit.Must(os.ReadFile(link))(t), before)
}
