package bucket_test

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
	"github.com/runnelmq/runnel/stream/remote/bucket"
)

// runInstance waits until this instance is the writer, and then serves until ctx ends or another instance takes over.
func runInstance(ctx context.Context, dir, url string, rank int64, serve func(context.Context, *stream.Engine) error) error {
	store, err := bucket.Open(ctx, url)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	eng, err := stream.OpenContext(ctx, dir, &stream.Options{
		Remote:      &stream.Remote{Store: store, Sync: true, Rank: rank},
		LockTimeout: math.MaxInt64, // stand by for as long as it takes
		Events:      stream.Events{TakenOver: func(handedOver bool) { stop() }},
		Logger:      slog.Default(),
	})
	if err != nil {
		return err
	}
	err = serve(ctx, eng)
	if errors.Is(err, context.Canceled) || errors.Is(err, stream.ErrClosed) {
		err = nil // Close tells whether the copy has everything
	}
	return errors.Join(err, eng.Close())
}

// A newer deploy starts on an empty disk, and takes over from the older one.
func Example_deploy() {
	ctx := context.Background()
	root, err := os.MkdirTemp("", "runnel-example-")
	check(err)
	defer os.RemoveAll(root)
	url := "file:///" + strings.TrimPrefix(filepath.ToSlash(root), "/") + "/store" // in production, s3://name/prefix

	serving, stopped := make(chan struct{}), make(chan error)
	go func() {
		stopped <- runInstance(ctx, filepath.Join(root, "old"), url, 1, func(ctx context.Context, eng *stream.Engine) error {
			err := eng.Admin().CreateTopic(ctx, "mails", stream.TopicConfig{})
			close(serving)
			<-ctx.Done()
			return err
		})
	}()
	select {
	case <-serving:
	case err := <-stopped:
		log.Fatal(err)
	}

	err = runInstance(ctx, filepath.Join(root, "new"), url, 2, func(ctx context.Context, eng *stream.Engine) error {
		topics, err := eng.Admin().Topics(ctx)
		for _, topic := range topics {
			fmt.Println("the new instance has", topic.Name)
		}
		return err
	})
	fmt.Println(errors.Join(err, <-stopped))
	// Output:
	// the new instance has mails
	// <nil>
}

func ExampleOpen() {
	ctx := context.Background()
	store, err := bucket.Open(ctx, "s3://acme-runnel/mailer") // package stream/remote/bucket
	check(err)
	eng, err := stream.Open("data", &stream.Options{Remote: &stream.Remote{Store: store}, Logger: slog.Default()})
	check(err)
	defer eng.Close()
}

func Example_encrypted() {
	key, err := hex.DecodeString(os.Getenv("RUNNEL_REMOTE_KEY")) // from: openssl rand -hex 32
	check(err)
	store, err := remote.Encrypt(remote.Dir("/mnt/copy/mailer"), key) // or the result of bucket.Open
	check(err)
	eng, err := stream.Open("data", &stream.Options{Remote: &stream.Remote{Store: store}})
	check(err)
	defer eng.Close()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
