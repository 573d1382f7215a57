package main

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func fillGroups(t *testing.T, e *stream.Engine) {
	fillOrders(t, e)
	first, second := stream.TopicPartition{Topic: "orders"}, stream.TopicPartition{Topic: "orders", Partition: 1}
	kit.Check(t, e.Admin().SetOffsets(t.Context(), "billing", stream.Offsets{first: {Offset: 2}, second: {Offset: 5}}))
	kit.Check(t, e.Admin().SetOffsets(t.Context(), "odd\xff\x1b[2J", stream.Offsets{second: {Offset: 0}}))
}

// Lag, resets and names of any bytes are the same on a closed directory and through the socket.
func TestGroups(t *testing.T) { transcripts(t, "groups", fillGroups) }

// The socket shows a group's members, and their offsets cannot be changed under them.
func TestGroupsWithMembers(t *testing.T) {
	f := newFixture(t, socket, fillGroups)
	c := kit.Must(f.engine.NewConsumer(t.Context(), stream.ConsumerConfig{
		Group: "billing", Topics: []string{"orders"}, ManualCommit: true,
	}))(t)
	kit.Must(c.Poll(t.Context(), 1))(t)
	f.mask(c.Group().MemberID, "MEMBER")
	f.mask(`poll \S+ ago`, "poll TIME ago")
	f.transcript("groups.live")
}

// Members that a closed directory has stored are not shown as running, and do not block a reset or a deletion.
func TestGroupsWithStoredMembers(t *testing.T) {
	f := newFixture(t, closed, func(t *testing.T, e *stream.Engine) {
		fillGroups(t, e)
		for _, name := range []string{"billing", "audit"} {
			c := kit.Must(e.NewConsumer(t.Context(), stream.ConsumerConfig{
				Group: name, InstanceID: "static", Topics: []string{"orders"}, ManualCommit: true,
			}))(t)
			kit.Must(c.Poll(t.Context(), 1))(t)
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

// fillTransactions leaves in t-0: first, a marker, undone, an abort marker, bad, a marker, last, a marker. The group
// billing has committed after the first record.
func fillTransactions(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	kit.Check(t, e.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "shop"}))(t)
	for _, value := range []string{"first", "undone", "bad", "last"} {
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(value)}))(t)
		if value == "undone" {
			kit.Check(t, tx.Abort(ctx))
		} else {
			kit.Check(t, tx.Commit(ctx))
		}
	}
	kit.Check(t, p.Close(ctx))
	kit.Check(t, e.Admin().SetOffsets(ctx, "billing", stream.Offsets{{Topic: "t"}: {Offset: 1}}))
}

// --shift-by skips the record that consume shows as the group's next, whatever markers lie before it.
func TestGroupsShiftCountsRecords(t *testing.T) {
	kit.Slow(t)
	ownedTranscripts(t, "groups.shift", fillTransactions)
}

// Lag and resets cover the partitions in which a stopped group has never committed.
func TestGroupsSeeAllPartitions(t *testing.T) {
	ownedTranscripts(t, "groups.partitions", func(t *testing.T, e *stream.Engine) {
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 4}))
		fillPartitions(t, e, "t", 4, 1000)
		kit.Check(t, e.Admin().SetOffsets(t.Context(), "billing", stream.Offsets{{Topic: "t"}: {Offset: 10}}))
	})
}

// A reset sets the unused partitions of a large topic too. Of a huge one it says how many it leaves out.
func TestGroupsResetUnusedPartitions(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, nil)
	const reset = "groups reset $DIR --to-earliest --execute "
	for _, c := range []struct {
		command, want string
		rows          int
	}{
		{"topics create $DIR --topic large --partitions 10001", "", 0},
		{reset + "--group g --topic large", "", 10_001},
		{reset + "--group h --topic large:7", "", 1},
		{"groups describe $DIR --group h", "10,000 unused partitions", -1},
		{reset + "--group h --all-topics", "", 10_001},
		{"topics create $DIR --topic huge --partitions 100001", "", 0},
		{reset + "--group i --topic huge", "error: no offset would move", 0},
		{reset + "--group i --topic huge:7", "", 1},
		{reset + "--group i --all-topics", "100,000 unused partitions", 1},
	} {
		out, notes, status := f.run(c.command, "")
		rows := max(0, strings.Count(out, "\n")-1)
		failed := status != 0
		if !strings.Contains(notes, c.want) || c.rows >= 0 && rows != c.rows || failed != strings.HasPrefix(c.want, "error") {
			t.Errorf("%s: status %d, %d rows, %q; want %d rows, %q", c.command, status, rows, notes, c.rows, c.want)
		}
	}
}

// A reset opens no log of an unused partition.
func TestGroupsResetOpensNoLogs(t *testing.T) {
	f := newFixture(t, socket, nil)
	f.run("topics create $DIR --topic t --partitions 3", "")
	out, _, _ := f.run("groups reset $DIR --group g --topic t --to-latest --execute --json", "")
	kit.Eq(t, "moves", strings.Count(out, `"new_offset":0,"records":0,"executed":true`), 3)
	kit.Eq(t, "used partitions", len(kit.Must(internals.Broker(f.engine).Catalog.Topic("t"))(t).UsedPartitions()), 0)
}

// The commands show a topic that was made again while its group was stopped, until a reset names it or it is removed.
func TestGroupsWithARecreatedTopic(t *testing.T) {
	f := newFixture(t, closed, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		for _, topic := range []string{"orders", "refunds"} {
			kit.Check(t, e.Admin().CreateTopic(ctx, topic, stream.TopicConfig{}))
		}
		for _, group := range []string{"mailer", "audit"} {
			c := kit.Must(e.NewConsumer(ctx, stream.ConsumerConfig{Group: group, Topics: []string{"orders"}}))(t)
			kit.Check(t, c.Close(ctx))
		}
		kit.Check(t, e.Admin().SetOffsets(ctx, "mailer", stream.Offsets{{Topic: "refunds"}: {}}))
		kit.Check(t, e.Admin().DeleteTopic(ctx, "orders"))
		fillOrders(t, e)
	})
	for group, status := range map[string]int{"mailer": 0, "audit": 2} {
		f.expect("groups reset $DIR --all-topics --to-latest --execute --group "+group, status,
			"leaves out orders-0, orders-1", "--topic orders:0")
		f.expect("groups list $DIR --json --group "+group, 0, `"state":"Empty","lag":10,`)
		f.expect("groups explain $DIR --group "+group, 0, "orders-1", "a reset must name")
	}
	f.expect("groups reset $DIR --group mailer --topic orders:0 --to-latest", 0, "leaves out orders-1,")
	f.expect("groups reset $DIR --group mailer --topic orders --to-latest --execute", 0)
	f.expect("groups remove-topic $DIR --group audit --topic orders", 0)
	for _, group := range []string{"mailer", "audit"} {
		f.expect("groups list $DIR --json --group "+group, 0, `"state":"Empty","lag":0,`)
	}
}
