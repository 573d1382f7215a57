package keeper

import (
	"bytes"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"math"
	"os"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var rewrite = flag.Bool("rewrite", false, "rewrite testdata/calls.golden")

// sampleCalls returns a call of each kind, with all its arguments and results.
func sampleCalls() []call {
	at := time.Unix(1_800_000_000, 5)
	place := ledger.Place{Topic: "t", Partition: 1, Offset: 2}
	id := lease.ID{Place: place, Number: 3, Started: 4}
	headers := []stream.Header{{Key: "\xff", Value: []byte{}}, {Key: "h"}}
	record := stream.Record{Topic: "t", Partition: 1, Offset: 2, LeaderEpoch: 3, Timestamp: at, Value: []byte("v"), Headers: headers}
	records := []stream.Record{record}
	job := stream.Job{
		Record: record, ID: "id", State: stream.JobDead, Attempts: 4, Due: at, LastError: "e", Ended: at.Add(1),
		Outcome: stream.JobDied, Result: []byte("r"), Started: at.Add(2), Suspended: true, HasNotes: true, ResultForgotten: true,
	}
	child := stream.ChildJob{Name: "c", Topic: "t", Partition: 1, Offset: 2, Outcome: stream.JobDied, Result: []byte("r"), Error: "e"}
	filter := stream.JobFilter{
		States: []stream.JobState{stream.JobHeld}, ID: "id", Key: []byte{}, Topic: "t", Partition: new(int32(0)),
		Offset: new(int64(2)), Error: "e", ErrorKind: "*", All: true, Kind: "k", IDPrefix: "p",
	}
	*internals.PlacesOf(&filter) = kafka.Places{{Topic: "t", Partition: 1}: {{From: 2, To: 4}}}
	stats := stream.QueueStats{
		Ready: 1, InWork: 2, Waiting: 3, Dead: 4, WaitingUntil: at, Oldest: 5, Scheduled: 6, NextDue: at.Add(1), Held: 7,
		Overrunning: 8, Dying: 9,
	}
	config := stream.QueueConfig{Topics: []string{"t"}, Prioritize: true, Rate: 0.5, FromGroup: "g", MaxRunTime: time.Hour}
	settings := settingsOf(&stream.QueueConfig{PerKey: 2, DeadLetter: "d"})
	info := stream.QueueInfo{
		QueueStats: stats, Topics: []string{"t"}, Open: 1, Paused: true,
		Clients: []stream.QueueClient{{MemberID: "w", ClientID: "c", Host: "h", InWork: 2}}, Kinds: map[string][]string{"w": {"k"}},
	}
	note := client.Note{
		Name: "n", Value: []byte("v"), Position: 5, SettlesDoubt: true, Began: 6, IsInner: true, Box: "b", Message: 7, IsUndo: true,
		Build: 8,
	}
	memory := client.Memory{
		Build: 9, Waivers: kafka.WaivesNewSteps,
		Notes: []client.SavedNote{{Name: "n", Value: []byte("v")}}, Next: "o", Count: 2, Bytes: 3, Reached: 4, RevivedAt: 5, HurriedAt: 6,
		WasInterrupted: true,
	}
	ack := lease.Ack{Type: lease.Suspend, Delay: 4, Reason: "e", Until: at, Extends: true, IsOrderly: true, IsAbortion: true, IsDeathLogged: true}
	declared := declaration{1, []kinds.Kind{{Name: "k", MaxAttempts: 3}}}
	ticket := wait.Ticket{ID: "id", At: &place, Timestamp: 5, Checksum: math.MaxUint32, Kind: "k"}
	second := timed{new(time.Second)}
	partitions := []describedPartition{{place.TopicPartition, 1, stream.Lag{Records: 2, Time: 3}, stats}}
	return []call{
		&openCall{worker: "w", rejoins: true, defersSettings: true, config: config, settings: settings, declared: declared},
		&watchCall{"w", true},
		&leaveCall{worker: "w"},
		&adoptCall{worker: "w"},
		&takeCall{"w", 3, 4, true, []takenJob{{record, "id", 2, true, true, &memory}, {id: "b"}}, time.Second, 5, true, time.Minute},
		&renewCall{"w", []lease.Report{{ID: id, Overran: 4, Status: lease.Cancelled}}, true, time.Second},
		&ackCall{[]lease.Report{{ID: id, Ack: ack, Overran: 5, Status: lease.Ended}}, []int64{6}, untilDrained},
		&finishCall{id, []byte("r"), records, true},
		&saveCall{lease: id, note: note, records: records, changesNote: true},
		&savedCall{noteArguments{id, "n"}, []byte("v"), true},
		&getCall{"id", job},
		&waitCall{ticket, &id, job},
		&listCall{cursor: 1, filter: filter, page: page{[]listItem{{job: job}}, true}},
		&pageCall{second, stream.JobDead, "from", 1, []stream.Job{job}, "next"},
		&countDeadCall{second, 1, []backend.DeadCount{{ErrorKind: "*", Jobs: 2}}},
		&changeCall{backend.Reschedule, filter, at, 1},
		&pauseCall{paused: true},
		&signalCall{id: "id", name: "n", value: []byte("v")},
		&notesCall{"id", &place, headers},
		&checkTopicCall{topic: "t"},
		&jobOfCall{"id", place, place},
		&findOpenCall{"t", "id", "q", "held"},
		&describeCall{second, "Stable", info, settings, partitions},
		&explainCall{second, []stream.Explanation{{TopicPartition: place.TopicPartition, Text: "why"}}},
		&offsetsCall{starts: []ledger.Place{place}, removed: []string{"t"}},
		&recallCall{noteArguments{id, "n"}, memory},
		&ticketCall{place, ticket},
		&readReplacementsCall{},
		&announceCall{"id", place, []string{"kind"}, true},
		&peekCall{noteArguments{id, "n"}, true, client.Arrival{Value: []byte("v"), Time: 1, Number: 2}},
		&childrenCall{id, []string{"c"}, []stream.ChildJob{child}},
		&beginStepCall{lease: id, step: client.RunningStep{Name: "s", Began: 1}},
		&repairCall{operator.Repair{Kind: operator.RemoveMessage, At: place, ID: "id", Name: "b", Message: 7, IsDryRun: true}, []string{"s"}},
		&timelineCall{place, "id", []timeline.Entry{{At: place,
			Kind: "k", Name: "n", Outcome: "o", Time: 1, End: 2, Until: 3, Count: 4, Worker: "w", Error: "e", Box: "b", Value: []byte("v"),
			Message: 5, Position: 6, IsInner: true}}},
		&noteCall{"id", "n", []byte("v"), true},
		&paceCall{pace: &backend.Pace{OldestReady: 1, Accepted: 2, Lagging: "why"}},
		&declareCall{worker: "w", declared: declared},
		&continueCall{id, jobtable.Round{Value: []byte("v"), Token: strings.Repeat("T", 32)}, true},
		&undosCall{query.UndoCursor{Job: place, Note: "a"}, query.UndoPage{
			Undos: []query.HeldUndo{{Job: place,
				Name: "n", Topic: "t", Key: []byte("k"), Value: []byte("v"), Headers: []stream.Header{{Key: "h", Value: []byte("w")}}}},
			Next: query.UndoCursor{Job: place, Note: "b"}, IsLast: true,
		}},
		&sendCall{letter: mail.Letter{ID: "id", Box: "b", Key: "k", Value: []byte("v"), Admission: mail.IsAdmitted, Start: &jobtable.StartRecord{
			Topic: "t", Partition: 1, Key: []byte("k"), Value: []byte("v"), Headers: []stream.Header{stream.JobID("id")},
		}}},
		&holdCall{worker: "w", number: 3},
		&roomCall{"t", 2, 7, bound.Reading{Room: -1, Full: kafka.FullError{Bound: "MaxWait", Limit: 3, Reader: "q", RetryAfter: 4, Key: "k"}}, true},
		&keyRoomCall{
			bound.KeyQuery{Keys: []int64{-5}, ListsCrowded: true, Awaited: []int64{-5}, Place: 3}, 2,
			bound.KeyReading{Limit: 4, Open: map[int64]int64{-5: 1, 7: 3}, Others: 2},
		},
		&busiestKeysCall{second, []backend.BusyKey[stream.Job]{{Jobs: 2, IsAtLeast: true, Job: stream.Job{Record: stream.Record{Key: []byte("k")}}}}},
	}
}

// Each call arrives whole. Its bytes change only with the version, so that releases of one version can work together.
func TestCallsMatchTheirVersion(t *testing.T) {
	var text strings.Builder
	kit.Eq(t, "samples", len(sampleCalls()), len(calls))
	for _, sent := range sampleCalls() {
		request, reply := kit.Must(encodeRequest("q", sent))(t), encodeReply(sent, nil)
		fmt.Fprintf(&text, "%s %x %x\n", reflect.TypeOf(sent).Elem().Name(), request, reply)
		_, got, err := decodeRequest(request)
		kit.Check(t, err)
		kit.Check(t, decodeReply(reply, got))
		if !reflect.DeepEqual(got, sent) {
			t.Errorf("got %#v, want %#v", got, sent)
		}
		for size := range len(request) {
			if _, _, err := decodeRequest(request[:size]); err == nil {
				t.Errorf("%d bytes of %T pass for a request", size, sent)
			}
		}
	}
	for i, kind := range errorKinds {
		fmt.Fprintf(&text, "error %d %v\n", i, kind)
	}
	for _, s := range meta.QueueSettings { // a worker that lacks a setting would remove it from the queue
		fmt.Fprintf(&text, "setting %s\n", s.Name)
	}
	const golden = "testdata/calls.golden"
	stored, _ := os.ReadFile(golden) // -rewrite creates it
	want := kit.PinProtocol(t, stored, int(Version), text.String())
	if *rewrite {
		kit.Check(t, os.WriteFile(golden, want, 0o644))
	} else if !bytes.Equal(stored, want) {
		t.Errorf("%s lacks this version; run the test with -rewrite", golden)
	}
}

func TestUnknownCallOrSettingIsMalformed(t *testing.T) {
	unknownSetting := kit.Must(encodeRequest("q", &openCall{worker: "w", settings: []setting{{name: "Future", number: 1}}}))(t)
	for _, request := range [][]byte{binary.AppendVarint(nil, int64(len(calls))), unknownSetting} {
		_, _, err := decodeRequest(request)
		kit.Is(t, err, errMalformed)
	}
}

// A refusal has no results, and so suits every call.
func TestRefusalArrives(t *testing.T) {
	for _, sample := range sampleCalls() {
		kit.Is(t, decodeReply(encodeRefusal(kafka.ErrUnsupported), sample), kafka.ErrUnsupported)
	}
}

// No request or reply makes a decoder panic, and a request that decodes has a stable form (F16).
func FuzzCall(f *testing.F) {
	for _, sample := range sampleCalls() {
		f.Add(kit.Must(encodeRequest("q", sample))(f), encodeReply(sample, kafka.ErrClosed))
	}
	f.Fuzz(func(t *testing.T, request, reply []byte) {
		name, decoded, err := decodeRequest(request)
		if err != nil {
			return
		}
		encoded := kit.Must(encodeRequest(name, decoded))(t)
		name, again, err := decodeRequest(encoded)
		if err != nil || !bytes.Equal(kit.Must(encodeRequest(name, again))(t), encoded) {
			t.Fatalf("%#v has become %#v: %v", decoded, again, err)
		}
		_ = decodeReply(reply, decoded)
	})
}

// No request harms a queue that has a job in work (F16).
func FuzzServe(f *testing.F) {
	for _, sample := range sampleCalls() {
		f.Add(kit.Must(encodeRequest("q", sample))(f))
	}
	f.Fuzz(func(t *testing.T, request []byte) {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			eng := kit.Must(stream.OpenMemory(nil))(t)
			defer eng.Close()
			kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: 2}))
			p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
			for range 4 {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: 1}))(t)
			}
			s := NewServer(eng)
			defer s.Close()
			open := &openCall{worker: "w", config: stream.QueueConfig{Topics: []string{"t"}}}
			for _, c := range []call{open, &takeCall{worker: "w", number: 3, maxJobs: 3}} {
				kit.Check(t, decodeReply(kit.Must(s.Serve(ctx, Peer{}, kit.Must(encodeRequest("q", c))(t)))(t), c))
			}

			_, _ = s.Serve(ctx, Peer{}, request)
			synctest.Wait()
			kit.Check(t, s.broker.Queues().Queue("q").CheckInvariants())
		})
	})
}
