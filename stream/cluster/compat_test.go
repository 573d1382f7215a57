package cluster_test

import (
	"context"
	"crypto/tls"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// The public names must keep compiling.
var (
	_ func(context.Context, []string, *cluster.Options) (stream.Client, error) = cluster.Connect
	_ func(func(context.Context) (string, error)) cluster.SASL                 = cluster.OAuthBearer

	_ = []func(user, password string) cluster.SASL{cluster.Plain, cluster.ScramSHA256, cluster.ScramSHA512}
	_ = []error{cluster.ErrAccessDenied}
	_ = cluster.Options{
		ClientID: "", Dial: dialFunc(nil), TLS: &tls.Config{}, SASL: cluster.SASL{}, ReplicationFactor: int(0),
		TopicDefaults: map[string]string{}, RequestTimeout: time.Second, MetadataMaxAge: time.Second,
		Logger: slog.Default(),
	}
)
