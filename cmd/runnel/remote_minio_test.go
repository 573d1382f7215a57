package main

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

var withMinIO = flag.Bool("minio", false, "run the tests that need minio on the PATH")

func startMinIO(t *testing.T) *realminio.Server {
	if !*withMinIO {
		t.Skip("needs -minio")
	}
	server := kit.Must(realminio.Start(t.Context()))(t)
	t.Cleanup(func() { kit.Check(t, server.Close()) })
	return server
}

// startProcess starts this test binary with one more variable in its environment. running.interrupt sends it the signal.
func startProcess(t *testing.T, signal os.Signal, variable string, args ...string) *running {
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(cmd.Environ(), variable)
	r := &running{t: t, signal: func() { _ = cmd.Process.Signal(signal) }} // it may have ended
	cmd.Stdout, cmd.Stderr = r, r
	kit.Must(cmd.StdinPipe())(t) // ends with this process
	kit.Check(t, cmd.Start())
	r.start(func() int {
		_ = cmd.Wait() // the status says it
		return cmd.ProcessState.ExitCode()
	})
	return r
}

// A signal ends a standby's process with success, and the writer's with a whole copy in the bucket.
func TestMinIOServeAndRestore(t *testing.T) {
	url := startMinIO(t).URL("shop")
	t.Setenv(keyVariable, newKey)
	f := newFixture(t, closed, fillOrders)
	serve := func(dir string, signal os.Signal) *running {
		line := "serve " + dir + " --listen 127.0.0.1:0 --remote-lease 1h --remote " + url
		return startProcess(t, signal, asCommandVariable+"=1", f.args(line)...)
	}
	writer := serve("$DIR", syscall.SIGTERM)
	writer.await(listening)
	for _, signal := range []os.Signal{syscall.SIGINT, syscall.SIGTERM} {
		standby := serve("$TMP/standby", signal)
		standby.await(standingBy)
		kit.Eq(t, "the standby's exit status", standby.interrupt(), 0)
	}
	f.run("produce $DIR orders", "the last\n")
	kit.Eq(t, "the writer's exit status", writer.interrupt(), 0)

	f.expect("remote list "+url, 0, "closed at")
	f.expect("remote verify "+url, 0, "no damage")
	f.expect("restore "+url+" $TMP/restored", 0)
	f.expect("verify $TMP/restored", 0, "11 records")
}

// Wrong credentials and a missing bucket end each command with the cause, show no secret, and destroy nothing (R7).
func TestMinIORefuses(t *testing.T) {
	url := startMinIO(t).URL("shop")
	f := newFixture(t, closed, fillOrders)
	for _, c := range []struct{ url, id, secret, cause string }{
		{url, realminio.AccessKey, "a-wrong-secret", "SignatureDoesNotMatch"},
		{url, realminio.SecretKey, realminio.AccessKey, "InvalidAccessKeyId"},
		{url, "", "", "credentials"},
		{strings.Replace(url, realminio.Bucket, "missing", 1), realminio.AccessKey, realminio.SecretKey, "NoSuchBucket"},
	} {
		t.Setenv("AWS_ACCESS_KEY_ID", c.id)
		t.Setenv("AWS_SECRET_ACCESS_KEY", c.secret)
		for _, line := range []string{
			"remote list $URL", "remote verify $URL", "restore $URL $TMP/restored",
			"serve $DIR --listen 127.0.0.1:0 --remote $URL", "serve $TMP/empty --listen 127.0.0.1:0 --remote $URL",
		} {
			output := f.expect(strings.Replace(line, "$URL", c.url, 1), exitError, c.cause)
			if strings.Contains(output, realminio.SecretKey) || c.secret != "" && strings.Contains(output, c.secret) {
				t.Errorf("%s shows a secret: %s", line, output)
			}
		}
	}
	f.expect("verify $DIR", 0, "10 records")
}
