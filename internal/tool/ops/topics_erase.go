package ops

import (
	"context"

	"github.com/runnelmq/runnel/stream"
)

// EraseKeys is stream.EraseKeys.
var EraseKeys = defineOnBackend("topics.erase", Write, eraseKeys)

// EraseRequest names the keys to erase.
type EraseRequest struct {
	Topic string   `json:"topic"`
	Keys  [][]byte `json:"keys"`
}

// KeysErased is the result of EraseKeys; see stream.EraseInfo.
type KeysErased struct {
	Topic      string `json:"topic"`
	Values     int64  `json:"values"`
	Tombstones int    `json:"tombstones"`
}

func eraseKeys(ctx context.Context, b backendClient, req EraseRequest, out Out[KeysErased]) error {
	info, err := stream.EraseKeys(ctx, b.client, req.Topic, req.Keys...)
	if err != nil {
		return err
	}
	if info.Found == 0 {
		out.Notef("%s has no value of these keys; if you expected some, check their spelling", req.Topic)
	}
	return out.Send(KeysErased{req.Topic, info.Found, info.Tombstones})
}
