package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Runs that are killed make transfers without end, and live up to firstLimit. When one has got nowhere, since there is
// so much to read before the first transfer, later ones may live longer.
const (
	endless    = math.MaxInt32
	firstLimit = 400 * time.Millisecond
)

// runWithKills runs the program again and again in a process of its own, kills that at a random moment, and audits what
// is there. The last run, in this process, decides on what is waiting.
func (c *config) runWithKills(ctx context.Context, stdout io.Writer) error {
	rnd := rand.New(rand.NewPCG(c.seed, 1))
	limit := firstLimit
	var before report
	for kill := 1; kill <= c.kills; kill++ {
		life := time.Duration(rnd.Int64N(int64(limit)))
		if err := c.runChild(ctx, life, rnd.Uint64()); err != nil {
			return err
		}
		r, err := c.auditAfterKill(ctx)
		if err != nil {
			return fmt.Errorf("after kill %d: %w", kill, err)
		}
		fmt.Fprintf(stdout, "kill %*d after %3d ms: %v\n", len(strconv.Itoa(c.kills)), kill, life.Milliseconds(), r)
		if r == before && life > limit/2 {
			limit += firstLimit / 4
		}
		before = r
	}
	last := *c
	last.transfers = 0
	r, _, err := last.runOnce(ctx)
	if err != nil {
		return fmt.Errorf("after %d kills, the last run: %w", c.kills, err)
	}
	fmt.Fprintf(stdout, "exactly once, over %d kills: %v\n", c.kills, r)
	return nil
}

// runChild runs the program, and kills it after a time.
func (c *config) runChild(ctx context.Context, life time.Duration, seed uint64) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, self, "-dir", c.dir, "-accounts", strconv.Itoa(c.accounts), "-transfers",
		strconv.Itoa(endless), "-seed", strconv.FormatUint(seed, 10))
	var said bytes.Buffer // if the child fails
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
		return err
	}
	var over atomic.Bool
	timer := time.AfterFunc(life, func() {
		over.Store(true)
		cmd.Process.Kill() // SIGKILL, or what comes closest
	})
	defer timer.Stop()
	_ = cmd.Wait() // ProcessState says it too
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case over.Load() && !strings.Contains(said.String(), "exactly_once:"): // its errors begin so, and its log lines do not
		return nil
	}
	return fmt.Errorf("a run has ended by itself: %v: %s", cmd.ProcessState, said.Bytes())
}

// auditAfterKill audits the bank after a kill.
func (c *config) auditAfterKill(ctx context.Context) (r report, err error) {
	// Each kill is followed by a recovery, so only warnings are worth a line.
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	eng, err := stream.Open(c.dir, &stream.Options{Logger: logger})
	if err != nil {
		return report{}, err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	return audit(ctx, eng)
}
