package wire

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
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

var coreAPIs = []api{}

// apis holds the served APIs by key.
var apis [kmsg.MaxKey + 1]*api

func init() {
	for _, a := range slices.Concat(coreAPIs, groupAPIs, offsetAPIs, txnAPIs, adminAPIs, configAPIs) {
		apis[a.key] = &a
	}
}

// findAPI returns nil for a key that is not served.
func findAPI(key int16) *api {
	if key < 0 || int(key) >= len(apis) {
		return nil
	}
	return apis[key]
}
