package crash

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// writeInTurn appends rounds records of size bytes to each of the first partitions of topic "t".
func writeInTurn(t *testing.T, eng *stream.Engine, partitions int32, rounds, size int) {
	t.Helper()
	ctx := hangContext(t)
	config := stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner()}
	p := kit.Must(eng.NewProducer(ctx, config))(t)
	value := bytes.Repeat([]byte("v"), size)
	for range rounds {
		for i := range partitions {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: i, Value: value}))(t)
		}
	}
	kit.Check(t, p.Close(ctx))
}

// wantRecordCount reads the first partitions of topic "t", and expects n records in each.
func wantRecordCount(t *testing.T, eng *stream.Engine, partitions int32, n int) {
	t.Helper()
	for i := range partitions {
		kit.Eq(t, "records", len(kit.Must(readFrom(hangContext(t), eng, part("t", i), 0))(t)), n)
	}
}

// mappedBytes sums a field of /proc/self/smaps over the mappings whose first line contains name.
func mappedBytes(t *testing.T, name, field string) (n int) {
	t.Helper()
	match := false
	for line := range strings.Lines(string(kit.Must(os.ReadFile("/proc/self/smaps"))(t))) {
		if words := strings.Fields(line); !strings.HasSuffix(words[0], ":") {
			match = strings.Contains(line, name)
		} else if match && words[0] == field+":" {
			n += kit.Must(strconv.Atoi(words[1]))(t) << 10
		}
	}
	return n
}

// A host that locks its memory recovers its partitions after kill -9, and their segments pin no memory. (F12)
func TestLockedMemory(t *testing.T) {
	kit.LongOnly(t, "needs root")
	if os.Geteuid() != 0 {
		t.Skip("locking all memory takes root")
	}
	args := childArgs()
	if args == nil {
		dir := t.TempDir()
		out, err := childCommand(t, nil, dir, "killed").CombinedOutput()
		if bytes.Contains(out, []byte("--- SKIP")) {
			t.Skipf("%s", out)
		}
		kit.Eq(t, string(out), fmt.Sprint(err), "signal: killed")
		runInChild(t, dir, "successor")
		return
	}
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE); err != nil {
		t.Skipf("mlockall: %v", err)
	}
	eng := openAt(t, args[0], stream.Options{})
	if args[1] == "killed" {
		createTopic(t, eng, "t", stream.TopicConfig{Partitions: 2})
		writeInTurn(t, eng, 2, 50, 30_000)
		kit.Check(t, eng.Close()) // so that recovery has an index entry to check
		writeInTurn(t, openAt(t, args[0], stream.Options{}), 2, 50, 30_000)
		kit.Check(t, unix.Kill(os.Getpid(), unix.SIGKILL))
	}
	wantRecordCount(t, eng, 2, 100)
	writeInTurn(t, eng, 2, 100, 30_000)
	wantRecordCount(t, eng, 2, 200)
	kit.Eq(t, "locked bytes of segments", mappedBytes(t, args[0], "Locked"), 0)
	kit.Check(t, eng.Close())
}

// Under RLIMIT_AS, engines leave the host two thirds of the free addresses, however much their segments hold. (F12)
func TestLimitedAddresses(t *testing.T) {
	kit.LongOnly(t, "writes 100 MB")
	for name, free := range map[string]int64{"roomy": 6 << 30, "tight": 600 << 20} {
		t.Run(name, func(t *testing.T) {
			args := childArgs()
			if args == nil {
				// With cgo, the C library would take 64 MiB of addresses for each new thread.
				runInChildUnder(t, []string{"env", "MALLOC_ARENA_MAX=1", "GOMAXPROCS=2"}, fastTempDir(t))
				return
			}
			limit := uint64(mappedBytes(t, "", "Size")) + uint64(free)
			kit.Check(t, unix.Setrlimit(unix.RLIMIT_AS, &unix.Rlimit{Cur: limit, Max: limit}))
			for i := range 2 {
				eng := openAt(t, fmt.Sprint(args[0], "/", i), stream.Options{})
				defer eng.Close()
				createTopic(t, eng, "t", stream.TopicConfig{Partitions: 20, SegmentBytes: free / 6})
				for round := 1; round <= 2; round++ {
					writeInTurn(t, eng, 20, 20, 30_000)
					wantRecordCount(t, eng, 20, 20*round)
				}
			}
			n := int64(mappedBytes(t, args[0], "Size"))
			t.Logf("segments take %d of %d MiB", n>>20, free>>20)
			if n > free/3 {
				t.Error("F12: that is more than a third")
			}
		})
	}
}
