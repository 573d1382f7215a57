//go:build linux

// Run runs a command with TMPDIR on a slow disk. bench/on-slow-disk builds and calls it.
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/tests/slowdisk"
)

var (
	gib     = flag.Int64("size", 8, "the size of the disk in `GiB`; what is written to it takes memory")
	hangAt  = flag.Duration("hang-at", 0, "the `time` after which the disk hangs; 0: it never does")
	hangFor = flag.Duration("hang-for", 10*time.Second, "the `length` of the hang")
)

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: bench/on-slow-disk [flags] COMMAND...")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}
	if err := runOnSlowDisk(exec.Command(flag.Arg(0), flag.Args()[1:]...)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runOnSlowDisk(command *exec.Cmd) error {
	stops := make(chan os.Signal, 1)
	signal.Notify(stops, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP) // the disk must outlive the command
	disk, err := slowdisk.Mount("/dev/shm", *gib<<30)
	if err != nil {
		return fmt.Errorf("the slow disk needs root, FUSE and a loop device: %w", err)
	}
	command.Env = append(os.Environ(), "GOTMPDIR="+cmp.Or(os.Getenv("GOTMPDIR"), os.TempDir()), "TMPDIR="+disk.Dir)
	command.Stdin, command.Stdout = os.Stdin, os.Stdout
	command.Stderr = os.Stderr
	if err := command.Start(); err != nil {
		return errors.Join(err, disk.Close())
	}
	go func() {
		for stop := range stops {
			disk.Resume()
			_ = command.Process.Signal(stop) // it may have ended
		}
	}()
	if *hangAt > 0 {
		time.AfterFunc(*hangAt, func() {
			disk.HangAfter(0)
			time.AfterFunc(*hangFor, disk.Resume)
		})
	}
	err = command.Wait()
	return errors.Join(err, disk.Close())
}
