package cluster_test

import (
	"context"
	"crypto/tls"
	"log"
	"os"

	"github.com/runnelmq/runnel/stream/cluster"
)

func ExampleConnect() {
	ctx := context.Background()
	c, err := cluster.Connect(ctx, []string{"kafka-1:9093"}, &cluster.Options{
		TLS:  &tls.Config{}, // the system's roots; set RootCAs for your own, and Certificates for mutual TLS
		SASL: cluster.ScramSHA512("shop", os.Getenv("KAFKA_PASSWORD")),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}
