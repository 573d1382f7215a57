package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
)

// killAt names the variable that has the test binary serve the shop. Its value is the number of the call to the outside after
// which the process kills itself; 0: none.
const killAt = "OUTBOX_KILL_AT"

func TestMain(m *testing.M) {
	last, err := strconv.Atoi(os.Getenv(killAt))
	if err != nil {
		os.Exit(m.Run())
	}
	quietTime = 0
	var calls atomic.Int64
	call := func(ctx context.Context, service, request, key string) (string, error) {
		answer, err := printCall(ctx, service, request, key)
		if calls.Add(1) == int64(last) {
			if self, err := os.FindProcess(os.Getpid()); err != nil || self.Kill() != nil {
				panic("cannot kill the process")
			}
			select {}
		}
		return answer, err
	}
	log.Fatal(serve(context.Background(), os.Args[1], "127.0.0.1:0", call))
}

// Each run of the program gets new work, and is killed after one of its calls to the outside. The requests, the relay and the
// other workers are anywhere by then. In the end all work is done, and each sale is counted once.
func TestKills(t *testing.T) {
	const kills = 7 // as many as the calls for one product and its order
	dir := t.TempDir()
	var requests []string
	missing := map[string]bool{}
	invoiced := map[string]bool{}
	see := func(call string) {
		delete(missing, call)
		if id, ok := strings.CutPrefix(call, "invoice "); ok {
			invoiced[id] = true
		} else if id, ok := strings.CutPrefix(call, "charge "); ok && invoiced[id] {
			t.Errorf("order %s was charged again after its step was saved", id)
		}
	}

	for n := 1; n <= kills; n++ {
		expand := strings.NewReplacer("N", strconv.Itoa(n)).Replace
		requests = append(requests, expand("/products/N?photo=aN&photo=bN"), expand("/orders/N?product=N&email=ann"))
		for _, call := range []string{
			"index N", "resize aN", "resize bN", "publish gallery-N resize:aN,resize:bN", "charge N", "invoice N", "mail ann invoice:N",
		} {
			missing[expand(call)] = true
		}
		p := startProcess(t, dir, n)
		requests = p.put(requests)
		for p.lines.Scan() {
			see(p.lines.Text())
		}
		p.kill()
	}

	p := startProcess(t, dir, 0)
	if left := p.put(requests); len(left) > 0 {
		t.Fatalf("no answer to %q", left)
	}
	for len(missing) > 0 && p.lines.Scan() {
		see(p.lines.Text())
	}
	p.kill()
	if len(missing) > 0 {
		t.Fatalf("the program has ended without %v", missing)
	}

	db, err := openDB(dir)
	require(t, err)
	defer db.Close()
	var paid, soldOnce int
	require(t, db.QueryRow(`SELECT (SELECT count(receipt) FROM orders), (SELECT count(*) FROM products WHERE sold = 1)`).
		Scan(&paid, &soldOnce))
	if paid != kills || soldOnce != kills {
		t.Errorf("%d orders are paid and %d products sold once, want %d", paid, soldOnce, kills)
	}
}

type process struct {
	t       *testing.T
	cmd     *exec.Cmd
	lines   *bufio.Scanner
	address string
}

func startProcess(t *testing.T, dir string, lastCall int) *process {
	cmd := exec.Command(os.Args[0], dir)
	cmd.Env = append(os.Environ(), fmt.Sprint(killAt, "=", lastCall))
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	require(t, err)
	require(t, cmd.Start())
	p := &process{t: t, cmd: cmd, lines: bufio.NewScanner(out)}
	t.Cleanup(p.kill)

	p.lines.Scan()
	var isListening bool
	if p.address, isListening = strings.CutPrefix(p.lines.Text(), "listening "); !isListening {
		t.Fatalf("the program has not started: %q", p.lines.Text())
	}
	return p
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may be dead already
	_ = p.cmd.Wait()
}

// put sends requests until the process dies, and returns those without an answer, which a client would repeat.
func (p *process) put(paths []string) []string {
	for i, path := range paths {
		request, err := http.NewRequest(http.MethodPut, "http://"+p.address+path, nil)
		require(p.t, err)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return paths[i:]
		}
		response.Body.Close()
		if response.StatusCode != http.StatusOK {
			p.t.Fatalf("%s: %s", path, response.Status)
		}
	}
	return nil
}
