package cron_test

import (
	"context"
	"fmt"
	"log"
	"time"
	_ "time/tzdata"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Report is the job that mails a report to an address.
var Report = job.Kind[string]{Name: "report", Key: func(to string) string { return to }}

// This example is compiled but not run: it would wait for the night.
func Example() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	berlin, err := time.LoadLocation("Europe/Berlin")
	check(err)

	q, err := job.Open(ctx, eng, job.Config{Name: "chores"})
	check(err)
	Report.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		tick, _ := cron.Tick(j.Record)
		fmt.Printf("report to %s for %v\n", j.Args, tick)
		return nil
	})

	record, err := Report.Record(q, "sales@example.com")
	check(err)
	nightly := cron.Job{Name: "sales", Schedule: "30 2 * * MON-FRI", Location: berlin}.WithRecord(record)
	go func() {
		log.Print("recurring jobs have stopped: ", cron.Run(ctx, eng, cron.Config{Jobs: []cron.Job{nightly}}))
	}()
	check(q.Run(ctx))
}

func ExampleScheduler() {
	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	q, err := job.Open(ctx, eng, job.Config{Name: "chores"})
	check(err)

	s, err := cron.Open(ctx, eng, cron.SchedulerConfig{Name: "tenants"})
	check(err)
	defer s.Close(ctx)
	go func() { log.Print("recurring jobs have stopped: ", s.Run(ctx)) }()

	// When a tenant signs up, or chooses another time:
	record, err := Report.Record(q, "ann@example.com")
	check(err)
	nightly := cron.Job{Name: "report/ann", Schedule: "0 3 * * *", SkipIfOpen: true, MaxLateness: 6 * time.Hour}
	check(s.Set(ctx, nightly.WithRecord(record)))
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
