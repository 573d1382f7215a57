package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// produceTo sends lines to the topic readings of a running server.
func (f *fixture) produceTo(server *running, lines string) {
	f.t.Helper()
	if _, stderr, status := f.run("produce --topic readings --servers "+server.await(listening), lines); status != 0 {
		f.t.Fatal(stderr)
	}
}

// awaitMetric waits until --monitor has a line.
func (r *running) awaitMetric(line string) {
	r.t.Helper()
	kit.Await(r.t, hang, line, func() bool { return strings.Contains(r.get("/metrics", 200), line+"\n") })
}

// A device takes records while its cluster is away, and sends them later with a login. It stores its progress when it is interrupted.
func TestServeForwards(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, nil)
	writeCertificate(t, filepath.Join(f.tmp, "pem"))
	t.Setenv(passwordVariable, "secret")
	t.Setenv("RUNNEL_FORWARD_SASL_PASSWORD", "secret")
	address := unusedAddress(t)
	line := "serve $DIR --listen 127.0.0.1:0 --monitor 127.0.0.1:0 --forward " + address + " --forward-topic readings --forward-name up " +
		"--forward-compression zstd --forward-tls-ca $TMP/pem --forward-sasl scram-sha-256 --forward-sasl-user app"
	device := f.startCommand(line)
	f.produceTo(device, "a\nb\n")
	device.awaitMetric(`runnel_forwarder_backlog_records{forwarder="up"} 2`)
	kit.Eq(t, "exit status", device.interrupt(), 0)
	f.expect("topics list $DIR --json", 0, "delete.finished")

	f.expect("topics create $TMP/hub readings", 0)
	hub := f.startCommand("serve $TMP/hub --tls-cert $TMP/pem --tls-key $TMP/pem --sasl-user app --listen " + address)
	hub.await(listening)
	for _, run := range []struct{ lines, sent string }{{"c\n", "3"}, {"d\n", "1"}} {
		device = f.startCommand(line)
		f.produceTo(device, run.lines)
		device.awaitMetric(`runnel_forwarder_sent_records_total{forwarder="up"} ` + run.sent)
		kit.Eq(t, "exit status", device.interrupt(), 0)
	}
	hub.interrupt()
	kit.Eq(t, "records", f.expect("consume $TMP/hub readings", 0), "a\nb\nc\nd\n")
}

// After a handover, the new writer goes on where the old one has stopped.
func TestServeForwardsAcrossAHandover(t *testing.T) {
	kit.Slow(t)
	f := newRemoteFixture(t)
	f.expect("topics create $TMP/hub readings", 0)
	hub := f.startCommand("serve $TMP/hub --listen 127.0.0.1:0")
	flags := " --forward-topic readings --forward " + hub.await(listening)
	const sentOne = `runnel_forwarder_sent_records_total{forwarder="runnel-forward"} 1`
	old := f.serveRemote("$DIR --remote-rank 8" + flags)
	f.produceTo(old, "a\n")
	old.awaitMetric(sentOne)

	next := f.serveRemote("$TMP/next --remote-rank 9" + flags)
	f.produceTo(next, "b\n")
	next.awaitMetric(sentOne)
	kit.Eq(t, "the old writer's exit status", old.wait(), 0)
	hub.interrupt()
	kit.Eq(t, "records", f.expect("consume $TMP/hub readings", 0), "a\nb\n")
}

// A mistake in the flags is reported before the directory is opened.
func TestServeRefusesBadForwardFlags(t *testing.T) {
	f := newFixture(t, closed, nil)
	t.Setenv(passwordVariable, "of the local server")
	t.Setenv("RUNNEL_FORWARD_SASL_PASSWORD", "")
	target := "--forward " + unusedAddress(t)
	valid := target + " --forward-topic t "
	for _, c := range []struct{ flags, want string }{
		{target, "--forward needs --forward-topic"},
		{"--forward-topic t", "--forward-topic needs --forward"},
		{"--forward-tls", "--forward-tls needs --forward"},
		{valid + "--forward kafka://127.0.0.1", "without a scheme"},
		{valid + "--forward app:secret@127.0.0.1", "use --forward-sasl,"},
		{valid + "--forward 127.0.0.1:port", "--forward: "},
		{valid + "--forward-topic a/b", "--forward-topic: "},
		{valid + "--forward-topic runnel-forward.dead", "own dead letters"},
		{valid + "--forward-name a/b", "--forward-name"},
		{valid + "--forward-compression zip", "zstd"},
		{valid + "--forward-tls-ca $TMP/missing", "--forward-tls-ca: "},
		{valid + "--forward-sasl plain", "needs --forward-sasl-user"},
		{valid + "--forward-sasl plain --forward-sasl-user app", "$RUNNEL_FORWARD_SASL_PASSWORD"},
	} {
		f.expect("serve $TMP/new --listen 127.0.0.1:0 "+c.flags, 2, c.want)
		_, err := os.Stat(filepath.Join(f.tmp, "new"))
		kit.ErrorOf(t, c.flags, err, fs.ErrNotExist)
	}
}
