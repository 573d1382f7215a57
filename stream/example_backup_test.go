package stream_test

import (
	"context"
	"log"
	"os"
	"path/filepath"

	"github.com/runnelmq/runnel/stream"
)

func ExampleEngine_Backup() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "runnel")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	backup, restored := filepath.Join(dir, "backup"), filepath.Join(dir, "restored")
	eng := memory() // has the topic "orders"
	defer eng.Close()

	order(eng, "tea")
	if err := eng.Backup(ctx, backup); err != nil { // the engine stays in use
		log.Fatal(err)
	}
	order(eng, "too late for the backup")

	if _, err := stream.Restore(ctx, backup, restored, stream.BackupOptions{}); err != nil {
		log.Fatal(err)
	}
	again, err := stream.Open(restored, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer again.Close()
	printCommitted(again, "orders")
	// Output: tea
}
