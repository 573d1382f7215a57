package wire

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// What is not served gets UNSUPPORTED_VERSION if its response can say so. Otherwise the connection closes.
func TestUnsupportedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		r.send(&kmsg.ApiVersionsRequest{Version: 99})
		versions := r.receive(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse)
		kit.Eq(t, "code", versions.ErrorCode, 35)
		kit.Eq(t, "keys", versions.ApiKeys, []kmsg.ApiVersionsResponseApiKey{{ApiKey: 18, MaxVersion: 4}})
		versions = call[*kmsg.ApiVersionsResponse](r.rawClient, &kmsg.ApiVersionsRequest{Version: 4})
		kit.Eq(t, "Produce", versions.ApiKeys[0], kmsg.ApiVersionsResponseApiKey{MaxVersion: 13})
		beat := call[*kmsg.ShareGroupHeartbeatResponse](r.rawClient, &kmsg.ShareGroupHeartbeatRequest{})
		kit.Eq(t, "code", beat.ErrorCode, 35)
		r.send(&kmsg.FetchRequest{Version: 3})
		kit.Eq(t, "closed after", r.awaitClose(), 0)
	})
}

// A malformed or excessive request closes its connection at once, after the answers to earlier requests.
func TestMalformedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		many := make([]int32, maxEntries+1)
		for i, p := range [][]byte{
			{0, 0, 0, 0}, {0x80, 0, 0, 0}, {0x7f, 0, 0, 0},
			{0, 0, 0, 10, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0},                       // key
			{0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff},     // topics
			{0, 0, 0, 15, 0, 3, 0, 9, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 15}, // tagged fields
			append([]byte{1, 0, 0, 0, 0, 3}, make([]byte, readBuffer)...),           // 16 MiB of Metadata
			frameOf(r.produceRequest(nil, many...), 0),
			frameOf(&kmsg.OffsetFetchRequest{Topics: []kmsg.OffsetFetchRequestTopic{{Partitions: many}}}, 0),
		} {
			c, first := r.another(), r.produceRequest(sizedBatch(1), 0)
			c.Write(append(frameOf(first, 1), p...))
			c.receive(first)
			kit.Eq(t, fmt.Sprint("input ", i, " closed after"), c.awaitClose(), 0)
		}
		r.put(sizedBatch(1), 0)
	})
}

// A panic in a handler ends only its connection.
func TestPanicClosesOneConnection(t *testing.T) {
	s := newServer(t, &Options{Authenticate: func(_, _ string) bool { panic("on purpose") }})
	s.log = slog.New(slog.DiscardHandler)
	for range 2 {
		r := rig{rawClient: connect(t, s)}
		call[kmsg.Response](r.rawClient, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
		r.send(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00a\x00b")})
		r.awaitClose()
	}
}

// Idle and slow connections end on time. The memory that they hold delays large requests until then, and no others.
func TestSlowConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{MaxRequestBytes: 200_000, RequestMemory: 200_000})
		r.put(sizedBatch(1), 1)
		produce, fetch := r.produceRequest(sizedBatch(150_000), 0), r.fetchRequest(0, 0)
		for _, req := range []kmsg.Request{produce, fetch} {
			start, p, slow := time.Now(), frameOf(req, 1), r.another()
			slow.Write(p[:min(len(p), 50_000)])
			time.Sleep(20 * time.Second)
			slow.Write([]byte{0})
			r.fetched(r.fetchRequest(0, 1))
			kit.Eq(t, "small request", time.Since(start), 20*time.Second)
			call[kmsg.Response](r.rawClient, req)
			kit.Eq(t, "large request", time.Since(start), 30*time.Second)
		}
		kit.Eq(t, "idle", r.awaitClose(), 10*time.Minute)
	})
}
