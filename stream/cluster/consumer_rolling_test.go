package cluster_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	rolling     = flag.Bool("rolling", false, "run TestRollingDeploy, which builds a member from an earlier commit")
	unconverted = flag.Bool("kafka.unconverted", false, "keep groups in their protocol; for TestRollingDeploy alone")
)

// oldRelease is the last release whose members spoke only the classic protocol.
const oldRelease = "4e8685a"

// buildOldMember returns the path of testdata/oldmember, built with the library of oldRelease.
func buildOldMember(t *testing.T) string {
	if exec.Command("git", "cat-file", "-e", oldRelease+"^{commit}").Run() != nil {
		t.Skip("needs git and the commit " + oldRelease)
	}
	dir := t.TempDir()
	run := func(in string, args ...string) {
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Dir = in
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	run("../..", "git", "archive", "--output", filepath.Join(dir, "old.tar"), oldRelease)
	run(dir, "tar", "xf", "old.tar")
	kit.Check(t, os.CopyFS(filepath.Join(dir, "oldmember"), os.DirFS("testdata/oldmember")))
	run(dir, "go", "build", "-buildvcs=false", "-o", "member", "./oldmember")
	return filepath.Join(dir, "member")
}

// Members of the old release are replaced one by one, and then put back. After each step every member works, and each
// record is copied once.
func TestRollingDeploy(t *testing.T) {
	if !*rolling {
		t.Skip("needs -rolling")
	}
	program := buildOldMember(t)
	deploy := func(t *testing.T, seeds []string) {
		for _, a := range []stream.Assignor{
			nil, stream.CooperativeStickyAssignor(), stream.UniformAssignor(), stream.RangeAssignor(),
			stream.RoundRobinAssignor(), stream.StickyAssignor(),
		} {
			d := &deployment{program: program, seeds: seeds, name: "default"}
			if a != nil {
				d.name, d.assignors = a.Name(), []stream.Assignor{a}
			}
			t.Run(d.name, d.roll)
		}
	}
	t.Run("wire", func(t *testing.T) { deploy(t, []string{streamtest.Kafka(t).Addr}) })
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) { deploy(t, kafka.Addrs) })
}

// deployment is a group that copies one topic to another. All three are named after its assignor.
type deployment struct {
	program   string
	seeds     []string
	name      string
	assignors []stream.Assignor

	client  stream.Client
	written int
}

const rollingPartitions = 6

func (d *deployment) roll(t *testing.T) {
	d.client = connect(t, d.seeds, cluster.Options{})
	create(t, d.client, d.name+"-in", rollingPartitions)
	create(t, d.client, d.name+"-out", 1)
	running := map[string]func(){}
	defer func() {
		for _, stop := range running {
			stop()
		}
	}()

	// A step starts its member, or stops it if it runs. In the last steps, a new member has the group first.
	for _, step := range strings.Fields("old1 old2 new1 old1 new2 old2 old3 new1 old4 new2 old3 old4 new3 old5 new3") {
		d.write(t) // these records are on their way during the rebalance
		id := d.name + "-" + step
		if stop := running[id]; stop != nil {
			delete(running, id)
			stop()
		} else if strings.HasPrefix(step, "old") {
			running[id] = d.startOld(t, id)
		} else {
			running[id] = d.startNew(t, id)
		}

		if len(running) == 0 {
			continue
		}
		g := d.awaitBalance(t, len(running))
		t.Logf("after %s the assignor is %s", step, g.Assignor)
		first := d.written
		kit.Await(t, hang, fmt.Sprint("all members work after ", step), func() bool {
			d.write(t)
			return len(d.requireCopied(t, first)) == len(running)
		})
	}
}

func (d *deployment) startOld(t *testing.T, id string) (stop func()) {
	cmd := exec.Command(d.program, strings.Join(d.seeds, ","), d.name, id, d.name)
	cmd.Stderr = t.Output()
	input := kit.Must(cmd.StdinPipe())(t)
	kit.Check(t, cmd.Start())
	return func() {
		kit.Check(t, input.Close())
		kit.Check(t, cmd.Wait())
	}
}

func (d *deployment) startNew(t *testing.T, id string) (stop func()) {
	cfg := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: id},
		Consumer: stream.ConsumerConfig{
			Group: d.name, Topics: []string{d.name + "-in"}, Reset: stream.ResetEarliest, Assignors: d.assignors,
		},
	}
	return startProcess(t, d.client, cfg, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		for _, r := range rs {
			tx.Produce(ctx, &stream.Record{Topic: d.name + "-out", Key: []byte(id), Value: r.Value}, nil)
		}
		return nil
	})
}

// write adds a record to each partition.
func (d *deployment) write(t *testing.T) {
	for n := range int32(rollingPartitions) {
		fill(t, d.client, tp(d.name+"-in", n), d.written, d.written+1)
		d.written++
	}
}

// awaitBalance waits until the group has so many members, with equal shares.
func (d *deployment) awaitBalance(t *testing.T, members int) (g stream.GroupInfo) {
	kit.Await(t, hang, fmt.Sprintf("%d members share the partitions", members), func() bool {
		gs, err := d.client.Admin().Groups(t.Context(), d.name)
		if err != nil {
			return false
		}
		g = gs[0]
		unequal := func(m stream.MemberInfo) bool { return len(m.Assignment) != rollingPartitions/members }
		return g.State == "Stable" && len(g.Members) == members && !slices.ContainsFunc(g.Members, unequal)
	})
	return g
}

// requireCopied waits until all records are in the output, once each. It returns the copiers from first on.
func (d *deployment) requireCopied(t *testing.T, first int) map[string]bool {
	var out []stream.Record
	kit.Await(t, hang, "all records are copied", func() bool {
		out = drain(t, d.client, stream.ReadCommitted, tp(d.name+"-out", 0))
		return len(out) >= d.written
	})
	kit.Eq(t, "output", slices.Sorted(slices.Values(values(out))), slices.Sorted(slices.Values(numbers(0, d.written))))
	copiers := map[string]bool{}
	for _, r := range out {
		if slices.Contains(numbers(first, d.written), string(r.Value)) {
			copiers[string(r.Key)] = true
		}
	}
	return copiers
}
