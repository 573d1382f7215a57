// Bench measures Runnel beside what the machine itself can do.
//
//	go run ./bench                       all rows but those of growth and the size of a program, as Markdown tables
//	go run ./bench -run '^P1$' -json     one of them, as a line of JSON
//	go run ./bench -run '^P1$' -cpuprofile cpu.out
//
// The machine is the least code that does a row's work on the same records with the same durability. It is not a log
// that a program could use. Rows of groups, commits and transactions have only Runnel.
//
// Everything that is written is read back and compared. A difference gives exit status 1 and no figures for that row.
//
// Each measurement has a process of its own. With -cpuprofile or -memprofile they all run in this process instead,
// except those that need a kill, which the profile leaves out.
//
// The rows are defined in internal/catalog, and internal/versus measures them. The module in peers is the same runner
// with other systems added, and the program in figures makes the figures of the manual.
package main

import (
	"os"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/versus"
)

func main() {
	versus.RunTrialIfChild(nil)
	os.Exit(versus.RunAlone(harness.Interruptible(), os.Args[1:], os.Stdout, os.Stderr))
}
