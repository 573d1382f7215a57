package wire

import (
	"bytes"
	"flag"
	"io"
	"math"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// fillSample gives each list of a request one entry, and each name the value "t".
func fillSample(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			fillSample(field)
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillSample(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillSample(v.Index(0))
	case reflect.String:
		v.SetString("t")
	}
}

// sampleRequests returns each served request in its oldest and newest version.
func sampleRequests() []kmsg.Request {
	reqs := []kmsg.Request{new(rig).produceRequest(sizedBatch(5), 0), new(rig).fetchRequest(0, 0, 1)}
	for _, a := range apis {
		if a == nil {
			continue
		}
		for _, v := range distinct([]int16{a.min, a.max}) {
			req := kmsg.RequestForKey(a.key)
			fillSample(reflect.ValueOf(req).Elem())
			req.SetVersion(v)
			if p, ok := req.(*kmsg.ProduceRequest); ok {
				p.Acks = 1 // with 0, its error would close the connection
			}
			if beat, ok := req.(*beatRequest); ok { // a valid join goes first, so that the coordinator is reached
				beat.Group = "incremental"
				join := *beat
				allFields(&join)
				reqs, beat.MemberEpoch, beat.ServerAssignor = append(reqs, &join), 1, new("uniform")
			}
			if d, ok := req.(*kmsg.ConsumerGroupDescribeRequest); ok {
				d.Groups[0] = "incremental"
			}
			reqs = append(reqs, req)
		}
	}
	return append(reqs, sampleShareRequests()...)
}

// sampleTopicID stands for the id of the topic "t", which is random; see survive.
var sampleTopicID = [16]byte([]byte("the id of topic "))

// sampleShareRequests returns the requests of a share group's member that gets as far as its jobs.
func sampleShareRequests() []kmsg.Request {
	w := &shareWorker{rig: &rig{id: sampleTopicID}, name: "w"}
	edit := resourceEdit{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "q",
		Configs: []settingEdit{{Name: resetSetting, Value: new("by_duration:P36500D")}},
	}
	return []kmsg.Request{
		&kmsg.IncrementalAlterConfigsRequest{Version: 1, Resources: []resourceEdit{edit}},
		&kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "q", MemberID: "w", SubscribedTopicNames: []string{"t"}},
		w.request(1), w.ackRequest(0, 0, ackRenew), w.ackRequest(0, 0, ackRelease), w.request(1),
	}
}

// survive sends p to a new server, which must not panic, must serve another client, and must give all memory back.
func survive(t *testing.T, o Options, p []byte) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{Options: o})
		if o.Authenticate == nil {
			r.put(sizedBatch(5), 0)
		}
		r.SetDeadline(time.Now().Add(time.Second))
		go r.Write(bytes.ReplaceAll(p, sampleTopicID[:], r.id[:]))
		io.Copy(io.Discard, r)
		call[kmsg.Response](r.another().rawClient, &kmsg.ApiVersionsRequest{})
		kit.Check(t, r.s.Close())
		kit.Eq(t, "reserved bytes", r.s.requestMemory.used+r.s.decodeMemory.used+r.s.fetchMemory.used, 0)
	})
}

// No stream of bytes harms the server (F16).
func FuzzFrames(f *testing.F) {
	var all []byte
	for _, req := range sampleRequests() {
		all = append(all, frameOf(req, 1)...)
	}
	f.Add(false, all)
	f.Add(true, kbin.AppendBytes(frameOf(&kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"}, 1), []byte("\x00ada\x00secret")))
	f.Add(true, kbin.AppendBytes(frameOf(&kmsg.SASLHandshakeRequest{Mechanism: scram512Mechanism}, 1), []byte("n,,n=ada,r=x")))
	f.Fuzz(func(t *testing.T, login bool, p []byte) {
		var o Options
		if login {
			o.Authenticate, o.Password = onlyAda, passwordOf
		}
		survive(t, o, p)
	})
}

// No request harms the server when it comes from a member of a share group that holds a job (F16).
func FuzzShareRequest(f *testing.F) {
	const holdsAJob = 3 // requests
	var before []byte
	for i, req := range sampleShareRequests() {
		if i < holdsAJob {
			before = append(before, frameOf(req, 1)...)
		}
		f.Add(frameOf(req, 1)[4:])
	}
	f.Fuzz(func(t *testing.T, p []byte) { survive(t, Options{}, kbin.AppendBytes(slices.Clone(before), p)) })
}

// No request in a valid frame harms the server, even when it is repeated (F16).
func FuzzRequest(f *testing.F) {
	reqs := sampleRequests()
	if !kit.Long() && flag.Lookup("test.fuzz").Value.String() == "" {
		reqs = reqs[:2]
	}
	for _, req := range reqs {
		f.Add(frameOf(req, 1)[4:])
	}
	f.Fuzz(func(t *testing.T, p []byte) { survive(t, Options{}, bytes.Repeat(kbin.AppendBytes(nil, p), 2)) })
}

// No count, at any place of any request, makes kmsg take more memory than is reserved for it.
func TestDecodingIsBounded(t *testing.T) {
	kit.Slow(t)
	const size = 24 << 10
	var tails [][]byte
	for _, n := range []uint32{size / 6, size / 4, size / 3, size / 2, size, math.MaxInt32} {
		tails = append(tails, append(kbin.AppendUint32(nil, n), make([]byte, size)...),
			append(kbin.AppendUvarint(nil, n), make([]byte, size)...))
	}
	for _, entry := range []string{"\x01\x01\x09\x00", "\x01\x01\x01\x09\x00"} { // each has a tagged field, and so a map
		n := size / len(entry)
		tails = append(tails, append(kbin.AppendUvarint(nil, uint32(n)), strings.Repeat(entry, n)...))
	}
	allocated := func() uint64 {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.TotalAlloc
	}
	var worst uint64
	for _, req := range sampleRequests() {
		body := frameOf(req, 1)[14+len("test"):]
		for at := range body {
			for _, tail := range tails {
				p := slices.Concat(body[:at], tail)
				before := allocated()
				_ = decodeRequest(kmsg.RequestForKey(req.Key()), req.GetVersion(), p)
				worst = max(worst, (allocated()-before)/size)
			}
		}
	}
	t.Logf("at most %d bytes for each byte", worst)
	if worst > decodedFactor {
		t.Fail()
	}
}
