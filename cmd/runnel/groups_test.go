package main

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

func fillGroups(t *testing.T, e *stream.Engine) {
	fillOrders(t, e)
	first, second := stream.TopicPartition{Topic: "orders"}, stream.TopicPartition{Topic: "orders", Partition: 1}
	testkit.Check(t, e.Admin().SetOffsets(t.Context(), "billing", stream.Offsets{first: {Offset: 2}, second: {Offset: 5}}))
	testkit.Check(t, e.Admin().SetOffsets(t.Context(), "odd\xff\x1b[2J", stream.Offsets{second: {Offset: 0}}))
}

// Lag, resets and names of any bytes are the same on a closed directory and through the socket.
func TestGroups(t *testing.T) { transcripts(t, "groups", fillGroups) }

// The socket shows a group's members, and their offsets cannot be changed under them.
func TestGroupsWithMembers(t *testing.T) {
	f := newFixture(t, socket, fillGroups)
	c := testkit.Must(f.engine.NewConsumer(t.Context(), stream.ConsumerConfig{
		Group: "billing", Topics: []string{"orders"}, ManualCommit: true,
	}))(t)
	testkit.Must(c.Poll(t.Context(), 1))(t)
	f.mask(c.Group().MemberID, "MEMBER")
	f.mask(`poll \S+ ago`, "poll TIME ago")
	f.transcript("groups.live")
}

// Members that a closed directory has stored are not shown as running, and do not block a reset or a deletion.
func TestGroupsWithStoredMembers(t *testing.T) {
	f := newFixture(t, closed, func(t *testing.T, e *stream.Engine) {
		fillGroups(t, e)
		for _, name := range []string{"billing", "audit"} {
			c := testkit.Must(e.NewConsumer(t.Context(), stream.ConsumerConfig{
				Group: name, InstanceID: "static", Topics: []string{"orders"}, ManualCommit: true,
			}))(t)
			testkit.Must(c.Poll(t.Context(), 1))(t)
		}
	})
	for _, c := range [][2]string{
		{"reset --group billing --all-topics --to-earliest", "add --execute"},
		{"list", "billing consumes nothing"},
		{"explain", "billing consumes nothing"},
		{"reset --group billing --all-topics --to-earliest --execute", "NEW-OFFSET"},
		{"list --group billing --json", `"state":"Empty","lag":10,`},
		{"delete --group audit", "audit deleted"},
	} {
		if got := f.record("groups "+c[0]+" $DIR", ""); !strings.Contains(got, c[1]) {
			t.Errorf("%s: want %q in:\n%s", c[0], c[1], got)
		}
	}
}
