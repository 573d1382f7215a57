package queue_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	api "github.com/runnelmq/runnel/internal/backend" // a variable has its name
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Each method of package backend is called in this file, on a variable that is named after its interface.
func TestDoorHasNoMethodWithoutACase(t *testing.T) {
	suite := string(kit.Must(os.ReadFile("backend_test.go"))(t))
	methods := 0
	for _, path := range kit.Must(filepath.Glob("../../../internal/backend/*.go"))(t) {
		var receiver string
		for node := range ast.Preorder(kit.Must(parser.ParseFile(token.NewFileSet(), path, nil, 0))(t)) {
			switch node := node.(type) {
			case *ast.TypeSpec:
				receiver = strings.ToLower(node.Name.Name)
			case *ast.InterfaceType:
				for _, field := range node.Methods.List {
					for _, name := range field.Names {
						methods++
						if call := receiver + "." + name.Name + "("; !strings.Contains(suite, call) {
							t.Errorf("TestDoor has no call of %s)", call)
						}
					}
				}
			}
		}
	}
	kit.Eq(t, "found the interfaces", methods > 0, true)
}

// One job goes through every method of package backend, with the same results on each backend. The scenarios of this package have the
// edge cases, the crashes and the races, through the public methods.
func TestDoor(t *testing.T) {
	backendtest.EachAlone(t, func(t *testing.T, kind backendtest.Kind) { runQueueRig(t, kind, 0, checkBackend) }) // Each may skip some
}

func checkBackend(t *testing.T, r *queueRig) {
	ctx := r.ctx
	q := r.queue(stream.QueueConfig{KeepFinished: time.Hour})
	backend := hidden.Of(r.jobsOf("q")).Backend
	kit.Eq(t, "queues", kit.Must(backend.QueueNames(ctx))(t), []string{"q"})
	r.ok(backend.PauseJobs(ctx, "q", true))
	info := kit.Must(backend.PeekQueue(ctx, "q"))(t)
	kit.Eq(t, "queue", fmt.Sprint(info.Topics, info.KeepFinished, info.Open, info.Paused), "[jobs] 1h0m0s 1 true")
	r.ok(backend.PauseJobs(ctx, "q", false))
	_, err := backend.PeekQueue(ctx, "other")
	kit.Is(t, err, stream.ErrUnknownGroup)

	_, err = backend.OpenIntake(ctx, "q", "other")
	kit.Is(t, err, stream.ErrInvalidConfig)
	parent := enqueueThroughIntake(r, kit.Must(backend.OpenIntake(ctx, "q", "jobs"))(t))
	kit.Eq(t, "job", kit.Must(backend.GetJob(ctx, "q", "p"))(t).Offset, parent.Offset)
	finder := api.Finder(backend)
	name, state, err := finder.FindOpenJob(ctx, "jobs", "p")
	kit.Eq(t, "open job", fmt.Sprint(name, " ", state, " ", err), "q ready <nil>")

	attempt := hidden.Of(r.receive(q, 1, "new#1")[0]).Attempt
	earliest, latest := attempt.Now()
	kit.Eq(t, "times", []int64{earliest.UnixMilli(), latest.UnixMilli()}, []int64{time.Now().UnixMilli(), time.Now().UnixMilli()})
	for _, name := range []string{"a", "b"} {
		child := stream.Record{Topic: "jobs", Value: []byte(name), Headers: []stream.Header{stream.Child(name)}}
		r.ok(attempt.Save(ctx, client.Note{Name: name, Value: []byte("1")}, []stream.Record{child}))
	}
	r.ok(backend.SignalJob(ctx, "q", "p", "go", []byte("2")))
	r.ok(q.Reject(ctx, fmt.Errorf("down"), r.receive(q, 1, "a#1")...))
	value, ok, err := attempt.Saved("a")
	kit.Eq(t, "note", fmt.Sprintf("%s %v %v", value, ok, err), "1 true <nil>")
	kit.Eq(t, "recalled", kit.Must(attempt.Recall("b"))(t).Notes, []client.SavedNote{{Name: "b", Value: []byte("1")}})
	children := kit.Must(attempt.Children([]string{"a", "c"}))(t)
	kit.Eq(t, "children", fmt.Sprintf("%v %q", children[0].Outcome, children[1].Name), `died ""`)
	kit.Eq(t, "signal", string(kit.Must(attempt.PeekSignal("go"))(t).Value), "2")
	value, ok, err = backend.JobNote(ctx, "q", "p", "b")
	kit.Eq(t, "one note", fmt.Sprintf("%s %v %v", value, ok, err), "1 true <nil>")

	r.ok(backend.SendMessage(ctx, "q", mail.Letter{ID: "p", Box: "box", Value: []byte("3")}))
	message := kit.Must(attempt.PeekMessage("box"))(t)
	kit.Eq(t, "message", string(message.Value), "3")
	kit.Must(backend.RepairJob(ctx, "q", operator.Repair{Kind: operator.RemoveMessage, At: parent, Name: "box", Message: message.Number}))(t)
	kit.Is(t, attempt.Save(ctx, client.Note{Name: "c", Box: "box", Message: message.Number}, nil), client.ErrMessageGone)
	attempt.BeginStep(client.RunningStep{Name: "slow"})
	time.Sleep(2 * time.Second)
	var events []string
	for _, e := range kit.Must(backend.JobTimeline(ctx, "q", parent, "p"))(t) {
		events = append(events, strings.Join(strings.Fields(e.Kind+" "+e.Name+" "+e.Outcome), " "))
	}
	kit.Eq(t, "timeline", events, []string{
		"note a succeeded", "note b succeeded", "signal go", "message", "change message-removed", "attempt running", "step slow running",
		"child a dead", "child b waiting",
	})

	kit.Eq(t, "notes", fmt.Sprintf("%s", kit.Must(backend.JobNotes(ctx, "q", "p", nil))(t)), "map[a:1 b:1 "+kafka.SignalPrefix+"go:2]")
	kit.Eq(t, "notes from b", only(t, backend.ListNotes(ctx, "q", parent, jobtable.HandlerNote, "b")).Name, "b")
	kit.Eq(t, "signals", only(t, backend.ListNotes(ctx, "q", parent, jobtable.SignalNote, "")).Name, "go")
	kit.Eq(t, "children from b", only(t, backend.ListChildren(ctx, "q", parent, "b")).Name, "b")
	all, open, err := backend.CountChildren(ctx, "q", parent)
	kit.Eq(t, "children", fmt.Sprint(all, open, err), "2 1 <nil>")
	r.ok(attempt.Save(ctx, client.Note{Name: "undo:refund", IsUndo: true}, []stream.Record{{Topic: "jobs", Value: []byte("4")}}))
	undos := kit.Must(backend.PageUndos(ctx, "q", query.UndoCursor{}))(t).Undos
	kit.Eq(t, "undos", len(undos), 1)
	kit.Eq(t, "undo", fmt.Sprintf("%v %s %s", undos[0].Job == parent, undos[0].Name, undos[0].Value), "true refund 4")

	dead := stream.JobFilter{States: []stream.JobState{stream.JobDead}}
	kit.Eq(t, "dead job", only(t, backend.ListJobs(ctx, "q", dead)).LastError, "down")
	kit.Eq(t, "errors", fmt.Sprint(kit.Must(backend.CountDeadJobs(ctx, "q", 10))(t)), "[{down 1}]")
	kit.Eq(t, "busy keys", len(kit.Must(backend.BusiestKeys(ctx, "q"))(t)), 0)
	_, err = backend.ChangeJobs(ctx, "q", api.Cancel, stream.JobFilter{}, time.Time{})
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Eq(t, "revived", kit.Must(backend.ChangeJobs(ctx, "q", api.RunNow, dead, time.Time{}))(t), 1)
	page, next, err := backend.PageJobs(ctx, "q", stream.JobReady, "", 1)
	kit.Eq(t, "page", fmt.Sprint(len(page), next != "", err), "1 true <nil>")

	kit.Is(t, attempt.Continue(ctx, jobtable.Round{Value: make([]byte, 1<<20+1), Token: identity.Digest("")}), stream.ErrRecordTooLarge)
	r.ok(attempt.Finish(ctx, []byte("done"), nil))
	kit.Eq(t, "result", string(kit.Must(backend.WaitForJob(ctx, "q", wait.Ticket{At: &parent}))(t).Result), "done")

	local, isLocal := backend.(api.Local)
	host, isHost := backend.(api.Host[stream.QueueConfig, stream.Delivery])
	kit.Eq(t, "optional parts", []bool{isLocal, isHost}, []bool{r.worker == nil, r.worker == nil})
	if isLocal {
		checkOptionalParts(r, local, host)
	} else {
		checkCluster(r, backend.(api.Cluster[stream.QueueInfo]))
	}
}

func checkCluster(r *queueRig, cluster api.Cluster[stream.QueueInfo]) {
	t, ctx := r.t, r.ctx
	kit.Eq(t, "all names", kit.Must(cluster.AllQueueNames(ctx))(t), []string{"q"})
	kit.Eq(t, "share group", kit.Must(cluster.IsShareGroup(ctx, "q"))(t), false)
	kit.Is(t, errorOf(cluster.LastSequences(t.Context())), stream.ErrUnknownTopic)
	kit.Eq(t, "slow link", cluster.IsLinkSlow(), false)
	kit.Eq(t, "has a logger", cluster.Logger() != nil, true)
	r.ok(cluster.PreferKeeper(ctx, "q"))
	r.ok(cluster.AbortAbandonedTxns(ctx, stream.TopicPartition{Topic: "jobs"}))
	s := kit.Must(cluster.SurveyQueues(ctx))(t)[0]
	kit.Eq(t, "survey", fmt.Sprintln(s.Name, s.Err, s.Info.Ready, s.Pace.Accepted), "q <nil> 2 1\n")
}

// enqueueThroughIntake stores the job "p", a duplicate and a replacement. It returns the place of the last.
func enqueueThroughIntake(r *queueRig, intake api.Intake) ledger.Place {
	t, ctx := r.t, r.ctx
	at := func(offset int64) ledger.Place { return ledger.Place{TopicPartition: rig.Jobs0, Offset: offset} }
	jobOf, stop := intake.Watch("p")
	defer stop()
	r.enqueue("", "old", stream.JobID("p"), stream.Header{Key: stream.HeaderKind, Value: []byte("mail")})
	r.enqueue("", "duplicate", stream.JobID("p"))
	kit.Eq(t, "job of the duplicate", kit.Must(jobOf(ctx, at(1)))(t), at(0))
	kit.Eq(t, "its kind", kit.Must(intake.TicketAt(ctx, at(0)))(t).Kind, "mail")
	r.ok(intake.ReadReplacements(ctx))
	r.enqueue("", "new", stream.JobID("p"), stream.Replace(0))
	r.ok(intake.Announce(ctx, "p", at(2), nil))
	return at(2)
}

func checkOptionalParts(r *queueRig, local api.Local, host api.Host[stream.QueueConfig, stream.Delivery]) {
	t, ctx := r.t, r.ctx
	r.skew.Add(int64(time.Hour))
	kit.Eq(t, "wall clock", local.WallClock().UnixMilli(), time.Now().Add(time.Hour).UnixMilli())
	kit.Eq(t, "streamtest's virtual time", local.InVirtualTime(), false)
	kit.Eq(t, "probe", local.StepProbe(), nil)
	r.ok(local.ReadAhead(ctx, "q"))
	kit.Eq(t, "topic", kit.Must(local.TopicUse("q", "jobs"))(t), api.TopicUse{IsOpen: true, OpenJobs: 2})
	kit.Eq(t, "accepted", kit.Must(host.Pace(ctx, "q"))(t).Accepted, 1)

	member := kit.Must(host.JoinQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}}, member.Options{}))(t)
	defer member.Leave()
	r.ok(host.DeliveryOf(kit.Must(member.Acquire(ctx, 1))(t)[0]).Finish(ctx, nil))
	r.counts(1, 0, 0, 0)
}

// only returns the one item of a list.
func only[T any](t *testing.T, list iter.Seq2[T, error]) T {
	t.Helper()
	var items []T
	for item, err := range list {
		kit.Check(t, err)
		items = append(items, item)
	}
	kit.Eq(t, "items", len(items), 1)
	return items[0]
}
