package cron_test

import (
	"context"
	"fmt"
	"log"
	"time"
	_ "time/tzdata"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// This example is compiled but not run: it would wait for the night.
func Example() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	_, err = eng.Admin().EnsureTopic(ctx, "chores", stream.TopicConfig{})
	check(err)

	berlin, err := time.LoadLocation("Europe/Berlin")
	check(err)
	go func() {
		err := cron.Run(ctx, eng, cron.Config{Jobs: []cron.Job{
			{Name: "report", Schedule: "30 2 * * MON-FRI", Location: berlin, Topic: "chores"},
			{Name: "sweep", Schedule: "@every 10m", Topic: "chores"},
		}})
		log.Print("recurring jobs have stopped: ", err)
	}()

	q, err := eng.NewQueue(ctx, stream.QueueConfig{Group: "chores", Topics: []string{"chores"}})
	check(err)
	err = q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
		tick, _ := cron.Tick(d.Record)
		fmt.Printf("%s for %v\n", d.Key, tick) // the key is the job's name
		return nil
	})
	check(err)
}

func ExampleScheduler() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()

	s, err := cron.Open(ctx, eng, cron.SchedulerConfig{Name: "tenants"})
	check(err)
	defer s.Close(ctx)
	go func() { log.Print("recurring jobs have stopped: ", s.Run(ctx)) }()

	// When a tenant signs up, or chooses another time:
	err = s.Set(ctx, cron.Job{
		Name: "report/ann", Schedule: "0 3 * * *", Topic: "chores", Key: []byte("ann"),
		SkipIfOpen: true, MaxLateness: 6 * time.Hour,
	})
	check(err)
	status, err := s.Get(ctx, "report/ann")
	check(err)
	fmt.Println("the next report is at", status.Next.Format("15:04 MST"))

	// When the tenant leaves:
	check(s.Remove(ctx, "report/ann"))
	// Output: the next report is at 03:00 UTC
}

// Berlin's clocks skip from 2:00 to 3:00 on March 29, 2026.
func ExampleSchedule_Next() {
	berlin, err := time.LoadLocation("Europe/Berlin")
	check(err)
	nightly, err := cron.Parse("30 2 * * *", berlin)
	check(err)
	tick := time.Date(2026, time.March, 28, 0, 0, 0, 0, berlin)
	for range 3 {
		tick = nightly.Next(tick)
		fmt.Println(tick.Format("Jan 2 15:04 MST"))
	}
	// Output:
	// Mar 28 02:30 CET
	// Mar 29 03:00 CEST
	// Mar 30 02:30 CEST
}
