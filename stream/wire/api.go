package wire

import (
	"bytes"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
)

// api is one kind of request, with the versions that are served.
type api struct {
	key, min, max int16
	handle        func(c *conn, req kmsg.Request, resp kmsg.Response)
}

// handler makes a table entry. fn fills in resp, which has the request's version and Kafka's defaults. It runs on the
// connection's goroutine, and may block until c.ctx ends. It may keep the request's strings and bytes.
func handler[Q kmsg.Request, R kmsg.Response](oldest, newest int16, fn func(c *conn, req Q, resp R)) api {
	var kind Q
	return api{key: kind.Key(), min: oldest, max: newest, handle: func(c *conn, req kmsg.Request, resp kmsg.Response) {
		fn(c, req.(Q), resp.(R))
	}}
}

// durable wraps an API whose response promises that a change is durable. With stream.Remote.Sync, the response then waits for the
// object store.
func durable(a api) api {
	handle := a.handle
	a.handle = func(c *conn, req kmsg.Request, resp kmsg.Response) {
		handle(c, req, resp)
		if c.b.Remote.Await(c.ctx) != nil {
			c.hangUp() // every client takes that for an unknown outcome
		}
	}
	return a
}

const (
	keyProduce     = int16(kmsg.Produce)
	keyFetch       = int16(kmsg.Fetch)
	keyAPIVersions = int16(kmsg.ApiVersions)
)

// coreAPIs has no handlers for Produce and Fetch, which have their own paths in dispatch.
var coreAPIs = []api{
	{key: keyProduce, min: 0, max: 13}, // librdkafka compresses only if version 0 is advertised
	{key: keyFetch, min: 4, max: 18},
	handler(1, 10, (*conn).listOffsets),
	handler(0, 13, (*conn).metadata),
	handler(0, 4, (*conn).apiVersions),
	handler(0, 4, (*conn).offsetForLeaderEpoch),
	handler(0, 1, (*conn).saslHandshake),
	handler(0, 2, (*conn).saslAuthenticate),
}

// apis holds the served APIs by key.
var apis [kmsg.MaxKey + 1]*api

func init() {
	for _, a := range slices.Concat(coreAPIs, groupAPIs, offsetAPIs, txnAPIs, adminAPIs, securityAPIs, configAPIs, shareAPIs) {
		apis[a.key] = &a
	}
}

// findAPI returns the API with this key, or nil if it is not served.
func findAPI(key int16) *api {
	if key < 0 || int(key) >= len(apis) {
		return nil
	}
	return apis[key]
}

// franzGo is the name that franz-go gives its software.
const franzGo = "kgo"

func (c *conn) apiVersions(req *kmsg.ApiVersionsRequest, resp *kmsg.ApiVersionsResponse) {
	if name := req.ClientSoftwareName; name == franzGo || name == kafka.RunnelClient {
		c.software = name
	}
	for _, a := range apis {
		if a != nil {
			resp.ApiKeys = append(resp.ApiKeys,
				kmsg.ApiVersionsResponseApiKey{ApiKey: a.key, MinVersion: a.min, MaxVersion: a.max})
		}
	}
	if req.ClientSoftwareName == keeper.Software { // other clients may not cope with a key that Kafka does not have
		resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{
			ApiKey: keeper.APIKey, MinVersion: keeper.FirstVersion, MaxVersion: keeper.Version,
		})
	}
	resp.FinalizedFeaturesEpoch = 1
	feature := func(name string, level int16) {
		resp.FinalizedFeatures = append(resp.FinalizedFeatures,
			kmsg.ApiVersionsResponseFinalizedFeature{Name: name, MinVersionLevel: level, MaxVersionLevel: level})
		if resp.Version >= 4 { // older Java clients refuse a minimum of 0
			resp.SupportedFeatures = append(resp.SupportedFeatures,
				kmsg.ApiVersionsResponseSupportedFeature{Name: name, MaxVersion: level})
		}
	}
	feature("transaction.version", 2) // clients take a new producer epoch for each transaction (KIP-890)
	feature("group.version", 1)       // KIP-848
	feature("share.version", 2)       // KIP-932, with dead-letter topics
}

// unsupportedResponse returns the response that says UNSUPPORTED_VERSION. It returns nil if the response is unknown, or
// has no place for an error of the whole request.
func unsupportedResponse(h header) kmsg.Response {
	if h.key == keyAPIVersions {
		// This response has version 0, which has no features. It lists only ApiVersions, because with all keys listed some clients
		// would not ask again, and would never see the features.
		own := []kmsg.ApiVersionsResponseApiKey{{ApiKey: h.key, MaxVersion: apis[h.key].max}}
		return &kmsg.ApiVersionsResponse{ErrorCode: kerr.UnsupportedVersion.Code, ApiKeys: own}
	}
	resp := kmsg.ResponseForKey(h.key)
	if resp == nil || h.version < 0 || h.version > resp.MaxVersion() {
		return nil
	}
	resp.SetVersion(h.version)
	success := resp.AppendTo(nil)
	if code := reflect.ValueOf(resp).Elem().FieldByName("ErrorCode"); code.CanInt() {
		code.SetInt(int64(kerr.UnsupportedVersion.Code))
	}
	if bytes.Equal(success, resp.AppendTo(nil)) {
		return nil
	}
	return resp
}
