package main

import (
	"net"
	"os"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	serveIfChild()
	goleak.VerifyTestMain(m)
}

// Every workload runs and leaves no files. The long form has all brokers, with kfake in the place of Kafka.
func TestEveryWorkloadRuns(t *testing.T) {
	dir := t.TempDir()
	args, ratios := []string{"-dir", dir, "-n", "0.001", "-rounds", "1", "-ballast", "0", "-brokers", "pipe"}, 2
	if kit.Long() {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Skipf("no loopback: %v", err)
		}
		kit.Check(t, ln.Close())
		kafka := kit.Must(fake(false)(dir))(t)
		defer kafka.stop()
		args, ratios = append(args, "-brokers", "", "-kafka", kafka.addr), 6
	}
	var out strings.Builder
	kit.Check(t, run(t.Context(), args, &out))
	kit.Eq(t, "ratios", strings.Count(out.String(), "×"), 6*ratios)
	kit.Eq(t, "files left", len(kit.Must(os.ReadDir(dir))(t)), 0)
}

// A lost or changed record is an error.
func TestWrongRecordIsNoticed(t *testing.T) {
	e := kit.Must(inMemory(true)(""))(t)
	defer e.stop()
	for want, fault := range map[string]func(*trial, int) (float64, error){
		"where 2 were sent": func(t *trial, _ int) (float64, error) { t.sent++; return 0, nil },
		errTally.Error():    func(t *trial, n int) (float64, error) { t.sent++; return t.consume(n) },
		"other bytes": func(t *trial, _ int) (float64, error) {
			r := t.nextRecord()
			r.Value = make([]byte, len(r.Value))
			return 0, t.producer.ProduceSync(t.ctx, r).FirstErr()
		},
	} {
		_, err := runTrial(t.Context(), e, workload{size: 100, metrics: []metric{{measure: fault}}}, 1)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
