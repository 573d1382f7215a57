package state_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Example() {
	dir, err := os.MkdirTemp("", "runnel-state")
	check(err)
	defer os.RemoveAll(dir)
	defer slog.SetLogLoggerLevel(slog.SetLogLoggerLevel(slog.LevelWarn))
	eng, err := stream.Open(dir+"/log", nil)
	check(err)
	defer eng.Close()
	ctx, stop := context.WithCancel(context.Background())
	stopped := make(chan error)
	defer func() {
		stop()
		<-stopped
	}()

	sales := state.Input[int]{Topic: "sales"}
	sold := state.Table[int]{Name: "sold"}

	p, err := state.New(eng, state.Config{Name: "shop", Dir: dir + "/cache"})
	check(err)
	sales.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[int]) error {
		before, _ := sold.Get(tx, r.Key)
		sold.Put(tx, r.Key, before+r.Value)
		return nil
	})
	go func() { stopped <- p.Run(ctx) }()

	receipt, err := sales.Send(ctx, p, "tea", 3)
	check(err)
	check(p.Wait(ctx, receipt)) // until the handler's changes are committed
	check(p.View(ctx, func(v *state.View) error {
		fmt.Println(sold.Get(v, "tea"))
		return nil
	}))
	// Output: 3 true
}
