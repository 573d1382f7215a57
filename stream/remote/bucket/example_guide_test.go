package bucket_test

import (
	"context"
	"encoding/hex"
	"fmt"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/remote/bucket"
)

// runService serves while this instance is the writer, and stands by otherwise, until ctx ends.
func runService(ctx context.Context, mux *http.ServeMux, dir, url string, serve func(context.Context, *stream.Engine) error) error {
	store, err := bucket.Open(ctx, url)
	if err != nil {
		return err
	}
	instance := &stream.Instance{Dir: dir, Options: stream.Options{
		Remote: &stream.Remote{Store: store, Name: "mailer", Sync: true, AutoRank: os.Getenv("STANDBY") == ""},
	}}
	mux.Handle("GET /readyz", instance)
	return instance.Run(ctx, serve)
}

// A second instance starts on an empty disk, and goes on where the first has ended.
func Example_deploy() {
	ctx := context.Background()
	root, err := os.MkdirTemp("", "runnel-example-")
	check(err)
	defer os.RemoveAll(root)
	url := "file:///" + strings.TrimPrefix(filepath.ToSlash(root), "/") + "/store" // in production, s3://name/prefix

	check(runService(ctx, http.NewServeMux(), filepath.Join(root, "old"), url, func(ctx context.Context, eng *stream.Engine) error {
		return eng.Admin().CreateTopic(ctx, "mails", stream.TopicConfig{})
	}))
	check(runService(ctx, http.NewServeMux(), filepath.Join(root, "new"), url, func(ctx context.Context, eng *stream.Engine) error {
		topics, err := eng.Admin().Topics(ctx)
		for _, topic := range topics {
			fmt.Println("the new instance has", topic.Name)
		}
		return err
	}))
	// Output:
	// the new instance has mails
}

func ExampleOpen() {
	ctx := context.Background()
	store, err := bucket.Open(ctx, "s3://acme-runnel/mailer") // package stream/remote/bucket
	check(err)
	eng, err := stream.Open("data", &stream.Options{Remote: &stream.Remote{Store: store, Name: "mailer"}})
	check(err)
	defer eng.Close()
}

func Example_encrypted() {
	key, err := hex.DecodeString(os.Getenv("RUNNEL_REMOTE_KEY")) // from: openssl rand -hex 32
	check(err)
	store, err := remote.Encrypt(remote.Dir("/mnt/copy/mailer"), key) // or the result of bucket.Open
	check(err)
	eng, err := stream.Open("data", &stream.Options{Remote: &stream.Remote{Store: store, Name: "mailer"}})
	check(err)
	defer eng.Close()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
