//go:build linux

package drivers

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
)

const releasedCommit = "9c9eeab6"

// buildReleasedRelay needs a clone that has releasedCommit.
func buildReleasedRelay(t *testing.T) (program string) {
	release := t.TempDir()
	run := func(dir string, args ...string) {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	run("../../..", "git", "archive", "--output", filepath.Join(release, "release.tar"), releasedCommit)
	run(release, "tar", "xf", "release.tar")
	dir := filepath.Join(release, "stream/outbox/drivers/relay")
	kit.Check(t, os.CopyFS(dir, os.DirFS("testdata/released")))
	run(dir, "go", "build", "-buildvcs=false", "-o", "relay", ".")
	return filepath.Join(dir, "relay")
}

// A deploy replaces the relay of the release by two new ones, and is then rolled back. All share the tables and a server.
func TestBesideTheRelease(t *testing.T) {
	kit.LongOnly(t, "builds a release")
	program := buildReleasedRelay(t)
	t.Run("sqlite", func(t *testing.T) { deployBesideTheRelease(newWorld(t, newSQLite(t)), program, "sqlite") })
	t.Run("postgres", func(t *testing.T) { deployBesideTheRelease(newWorld(t, newPostgres(t)), program, "pgx") })
}

func deployBesideTheRelease(w *world, program, driver string) {
	w.useReleasedTables()
	w.config.Poll = 20 * time.Millisecond
	connect, address := w.newServer()
	var output kit.Log
	startRelease := func() (stop func()) {
		cmd := exec.CommandContext(w.t.Context(), program, driver, w.Source, address)
		cmd.Stdout = &output
		cmd.Stderr = &output
		input := kit.Must(cmd.StdinPipe())(w.t)
		kit.Check(w.t, cmd.Start())
		return func() {
			kit.Check(w.t, input.Close())
			kit.Check(w.t, cmd.Wait())
		}
	}
	var all []string
	order := func(phase string) {
		for _, value := range numbered(phase, 40) {
			w.deliver(value)
			all = append(all, value)
		}
		w.want(all...)
	}

	stop := startRelease()
	order("old")
	w.exec(w.box().Schema())
	instances := []*instance{w.join(connect()), w.join(connect())}
	order("mixed")
	q := w.openQueue(instances[0].client, stream.QueueConfig{})
	for _, value := range numbered("result", 5) {
		w.wantResult(w.enqueue(outbox.New(w.db, w.config), q, value, stream.JobID("x")), value)
	}
	stop()
	order("new")
	w.t.Logf("the relay of the release was fenced %d times", strings.Count(output.String(), "fenced"))

	// A start after the rows were pruned deletes the old lists, and the release has to live with that.
	w.exec("DELETE FROM runnel_outbox")
	instances = append(instances, w.join(connect()))
	order("pruned")
	stop = startRelease()
	order("back")
	for _, in := range slices.Backward(instances) {
		in.stop()
	}
	order("alone")
	stop()
	w.t.Logf("the release has printed:\n%s", output.String())
}
