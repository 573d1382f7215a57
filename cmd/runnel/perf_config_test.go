package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestParseProperties(t *testing.T) {
	const text = "# a=1\r\n ! b=2\r\n\r\nacks = 1 \rbootstrap.servers=a\\:1,\\\n   b:2\nlinger.ms: 5\nbatch.size 7\npath=c:\\\\\nempty\nlast=\\"
	kit.Eq(t, "properties", parseProperties(text), []fileProperty{
		{4, "acks", "1"}, {5, "bootstrap.servers", "a:1,b:2"}, {7, "linger.ms", "5"}, {8, "batch.size", "7"}, {9, "path", `c:\`},
		{10, "empty", ""}, {11, "last", `\`},
	})
}

func FuzzParseProperties(f *testing.F) {
	f.Add("a=b\\\n c\n=\n\\")
	f.Fuzz(func(t *testing.T, text string) {
		for _, p := range parseProperties(text) {
			if strings.ContainsAny(p.name, "=: \n") {
				t.Errorf("the name %q has a part of the value, which an error would show", p.name)
			}
		}
	})
}

// The file of --producer.config counts as lines of --property, which the command line overrides.
func TestPerfReadsConfigFiles(t *testing.T) {
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, nil)
		write := func(text string) { kit.Check(t, os.WriteFile(filepath.Join(f.tmp, "client"), []byte(text), 0o600)) }
		write(byteOrderMark + "bootstrap.servers=" + f.broker + "\r\nacks=0\r\nmax.request.size=50\r\ngroup.id=a\r\n")
		const produce = "perf produce --topic test --num-records 5 --producer.config $TMP/client"
		f.expect(produce, 2, "MaxMessageBytes is 50", "no effect on this command: group.id")
		f.expect("perf produce --producer-props max.request.size=500 acks=1 --topic test --num-records 5 --command-config $TMP/client", 0)
		f.expect("perf consume --topic test --consumer.config $TMP/client", 0, "5 records read", "acks, max.request.size, group.id")
		f.expect(produce+" data", 2, "either the data directory data or the bootstrap.servers")
		const e2e = "perf e2e --topic test --num-records 5 --command-config $TMP/client"
		f.expect(e2e, 2, "needs --acks 1 or all")
		f.expect(e2e+" --producer-acks 1", 0, "5 records sent and read")

		write("acks=1\nsasl.jaas.config=PlainLoginModule required \\\n  password=\"secret\";\n")
		output := f.expect(produce, 2, "line 2: unknown property sasl.jaas.config; for a login, use")
		kit.Eq(t, "the password is shown", strings.Contains(output, "secret"), false)
		write("security.providers=Own\n")
		f.expect(produce, 2, "line 1: unknown property security.providers")
		write("partitioner.class=Own\nmax.poll.records=5\nbootstrap.servers = PLAINTEXT://" + f.broker + ", " + f.broker + "\nmax.poll.records=6\n")
		f.expect(produce, 0, "no effect on this command: partitioner.class, max.poll.records\n", "5 records sent")
		f.expect(produce+".missing", 2, "client.missing")
	})
}
