// Exactly_once moves money between accounts, each transfer exactly once, and shows that it does so while it is killed.
//
//	go run ./examples/exactly_once              one run, and an audit
//	go run ./examples/exactly_once -kills 20    runs that are killed (kill -9) at random moments, and an audit after each
//
// Transfers come in a topic of that name. Client.Process decides on each: it is applied, which changes the balances of
// two accounts in the topics checking and savings, or refused, since there is too little money. The decision goes into
// the topic outcomes.
//
//  1. opens the bank: all opening balances in one transaction, or none       (bank.go)
//  2. customers send transfers, and wait until they are decided on           (customers.go)
//  3. meanwhile transfers are applied, up to a hundred in a transaction      (bank.go)
//  4. an auditor replays everything that a reader of committed records sees  (audit.go)
//
// With -kills the program runs itself as a child and kills that (kill.go).
//
// # Why no transfer is lost or applied twice
//
// A transaction has both balances of each of its transfers, the outcomes, and the place up to which the group has read
// transfers. After a kill either all of that is there or nothing: then the next run reads the same transfers again.
// Balances are kept by the engine and nothing by this program; bank.go says why what it reads there belongs to the
// transfers that it gets.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/stream"
)

// interrupted is the exit code of a run that Ctrl-C has ended.
const interrupted = 130

// config is what the command line says.
type config struct {
	dir       string
	temporary bool // dir is removed if all is well
	accounts  int
	transfers int // that a run makes
	kills     int
	seed      uint64
}

func main() {
	c := config{}
	flag.StringVar(&c.dir, "dir", "",
		"`directory` of the bank; made if it is missing (default: a temporary one that is removed)")
	flag.IntVar(&c.accounts, "accounts", 20, "accounts of a new bank; one that is there keeps its own")
	flag.IntVar(&c.transfers, "transfers", 5000, "transfers that a run makes; one that will be killed makes them without end")
	flag.IntVar(&c.kills, "kills", 0, "run until this many runs have been killed, and then once to the end")
	flag.Uint64Var(&c.seed, "seed", 0, "for transfers and moments of kills (default: another one each time)")
	flag.Parse()
	if flag.NArg() > 0 || c.accounts < 2 || c.transfers < 0 || c.kills < 0 {
		fmt.Fprintln(os.Stderr, "exactly_once: there are no arguments, two accounts at least, and no numbers below 0")
		flag.Usage()
		os.Exit(2)
	}
	if c.seed == 0 {
		c.seed = uint64(time.Now().UnixNano())
	}

	// The first Ctrl-C stops the run cleanly; the second one exits at once.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	os.Exit(c.main(ctx))
}

// main runs the program and returns its exit code.
func (c *config) main(ctx context.Context) int {
	err := c.run(ctx, os.Stdout)
	switch {
	case err == nil || ctx.Err() != nil:
		if c.temporary {
			err = errors.Join(err, os.RemoveAll(c.dir))
		}
	case errors.Is(err, errAudit):
		fmt.Println("NOT exactly once: the bank is kept in", c.dir)
	}
	switch {
	case err == nil:
		return 0
	case ctx.Err() != nil:
		fmt.Fprintln(os.Stderr, "interrupted: with the same -dir the next run continues from here")
		return interrupted
	case errors.Is(err, stream.ErrLocked):
		fmt.Fprintf(os.Stderr, "exactly_once: another run is using %s: %v\n", c.dir, err)
	default:
		fmt.Fprintln(os.Stderr, "exactly_once:", err)
	}
	return 1
}

// run creates a temporary directory, if none was given, and does what the flags ask for.
func (c *config) run(ctx context.Context, stdout io.Writer) (err error) {
	if c.dir == "" {
		c.temporary = true
		if c.dir, err = os.MkdirTemp("", "runnel-bank-"); err != nil {
			return err
		}
	}
	fmt.Fprintf(stdout, "bank in %s, -seed %d\n", c.dir, c.seed)
	if c.kills > 0 {
		return c.runWithKills(ctx, stdout)
	}
	r, took, err := c.runOnce(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(stdout, "%s more transfers took %v\n", humanize.Comma(int64(c.transfers)), took.Round(time.Millisecond))
	fmt.Fprintln(stdout, "exactly once:", r)
	return nil
}
