package catalog

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// inSuite puts the suite's name before each key. The rows take long or need servers, so they run only on demand.
func inSuite(suite Suite, rows []Row) []Row {
	for i := range rows {
		r := &rows[i]
		r.Suite = suite
		r.Name = fmt.Sprint(suite, "/", r.Name)
		r.Timed.OnDemand = true
	}
	return rows
}

// kafkaClients pairs like with like. On pipes and on TCP, a broker keeps its data in memory and shares the client's
// process. A server has files and a process of its own.
func kafkaClients(sizes Sizes) (rows []Row) {
	work := []Row{
		{Name: "produce/100B", Title: "produce in bulk", Kind: Bulk},
		{Name: "consume/100B", Title: "consume", Kind: Fetch, Records: max(sizes.Records/10*3, 1)},
		{Name: "produce/1KiB", Title: "produce in bulk, values of 1 KiB", Kind: Bulk, Size: 1 << 10},
		{Name: "consume/1KiB", Title: "consume, values of 1 KiB", Kind: Fetch, Size: 1 << 10, Records: max(sizes.Records/20, 1)},
		{Name: "calls", Title: "produce one at a time", Kind: Calls},
		{Name: "trip", Title: "end to end, one at a time", Kind: RoundTrip},
	}
	for _, transport := range []store.Transport{store.Pipe, store.TCP, store.Server} {
		for _, r := range work {
			r.Name = fmt.Sprint(transport, "/", r.Name)
			r.Title = fmt.Sprintf("franz-go, %s: %s", transport, r.Title)
			r.Transport = transport
			rows = append(rows, r)
		}
	}
	return rows
}

// workers has 256 callers, whatever the number of workers. Each job has an id and a key.
func workers(sizes Sizes) []Row {
	busy := func(name, title string, in store.Instances) Row {
		return Row{
			Name: name, Title: title, Kind: Jobs, Synced: true, Clients: 256, Instances: in, Backlog: 100_000,
			Timed: Timed{TimeFactor: 15},
		}
	}
	takeover := func(name, title string) Row {
		return Row{
			Name: name, Title: fmt.Sprintf("pause when the keeper of %s scheduled jobs is %s", count(sizes.Records), title),
			Kind: Scripted, Headline: harness.Slowest, Records: sizes.Records, Timed: Timed{Once: true},
		}
	}
	rows := []Row{
		busy("1", "enqueue and run jobs, 1 instance with 256 workers", store.Instances{Count: 1, Workers: 256}),
		busy("4", "enqueue and run jobs, 4 instances with 64 workers each", store.Instances{Count: 4, Workers: 64}),
		busy("apart", "run the jobs of another client, 4 instances with 64 workers each",
			store.Instances{Count: 4, Workers: 64, CallersApart: true}),
		{
			Name: "idle", Title: "delay of a job to an idle instance", Kind: IdleJob, Synced: true,
			Instances: store.Instances{Count: 2, Workers: 8, OnlyLast: true}, Timed: Timed{TimeFactor: 10},
		},
	}
	for _, n := range []int{1, 2, 4, 8} {
		slow := busy(fmt.Sprint("slow/", n), fmt.Sprintf("jobs of 20 ms, %d × 16 workers", n), store.Instances{Count: n, Workers: 16})
		slow.JobTime = 20 * time.Millisecond
		slow.Backlog = 1600 * n // the work of two seconds
		rows = append(rows, slow)
	}
	return append(rows, takeover("kill", "killed"), takeover("deploy", "deployed"))
}

// remoteCopy has the times of the manual if -time has its default. In outage and takeover, the time is Remote.Lease.
func remoteCopy(sizes Sizes) []Row {
	row := func(name, title string, headline harness.Metric, seconds int) Row {
		return Row{Name: name, Title: title, Kind: Scripted, Headline: headline, Timed: Timed{Once: true, TimeFactor: 5 * seconds}}
	}
	ofBytes := func(bytes int64, r Row) Row {
		r.Title = fmt.Sprintf(r.Title, humanize.Bytes(uint64(bytes))+" in values of 1 KiB")
		r.Size = 1 << 10
		r.Records = int(bytes / (1<<10 + dataset.KeySize))
		return r
	}
	ofJobs := func(r Row) Row {
		r.Title = fmt.Sprintf(r.Title, count(sizes.Records)+" jobs with ids")
		r.Records = sizes.Records
		return r
	}
	synced := row("synced/%s", "write and wait, %s", harness.Rate, 4)
	synced.Timed.Once = false
	acknowledge := row("acknowledge", "write and wait for the store, with Remote.Sync, 256 callers", harness.P50, 10)
	acknowledge.Clients = 256
	pause := func(name, where string) Row {
		partitions := max(sizes.Records/500, 1)
		r := row(name, fmt.Sprintf("the slowest append in each 100 ms, to %s %d partitions", where, partitions), harness.P50, 10)
		r.Partitions = partitions
		return r
	}
	return append(across(synced, clients("caller"), 1, 64),
		row("trickle", "delay to the store at 100 synced writes a second", harness.P50, 60),
		row("idle", "requests to the store without writes", harness.WritesPerHour, 90),
		ofBytes(sizes.Log/5, row("bulk", "bytes sent for %s, with a rest", harness.SentPerByte, 35)),
		ofBytes(sizes.Log/2, row("restore", "restore %s", harness.RestoreTime, 0)),
		acknowledge, pause("pause/one", "one of"), pause("pause/all", "each of"),
		ofJobs(row("outage", "schedule %s while the store is down", harness.FillTime, 30)),
		row("takeover/empty", "kills and a handover", harness.HandoverGap, 30),
		ofJobs(row("takeover/jobs", "kills and a handover, with %s", harness.HandoverGap, 30)),
		ofBytes(sizes.Log, row("takeover/records", "kills and a handover, with %s", harness.HandoverGap, 30)),
	)
}

// sums has a million events of 100 000 keys if -records has its default.
func sums(sizes Sizes) []Row {
	events, keys := sizes.Records, max(sizes.Records/10, 1)
	return []Row{{
		Name: "sum", Title: "a sum for each key", Kind: Events, Synced: true, Records: events, Keys: keys,
	}, {
		Name: "meter", Title: "the meter: ids seen, and two sums", Kind: Events, Synced: true, Records: events, Keys: keys, Meter: true,
	}, {
		Name: "update", Title: "add to a sum and wait, 64 callers", Kind: Updates, Synced: true, Clients: 64, Keys: keys,
		Timed: Timed{TimeFactor: 15},
	}, {
		// The processor is still at work on the further events when it is killed.
		Name: "kill", Title: fmt.Sprintf("answer after kill -9, with %s keys", count(events)), Kind: Scripted, Headline: harness.OpenTime,
		Keys: events, Records: events + events/5,
	}, {
		Name: "memory", Title: fmt.Sprintf("memory for %s keys", count(10*events)), Kind: Scripted, Headline: harness.WritingMemory,
		Keys: 10 * events, Records: 10 * events, Timed: Timed{Once: true},
	}}
}

// computeSteps is a fixed amount of computing, which takes about 200 µs on the machine of the manual.
const computeSteps = 70_000

// shards has the sizes of the manual if -records and -time have their defaults. The rows with a Transport run on Kafka.
func shards(sizes Sizes) []Row {
	part := func(divisor int) int { return max(sizes.Records/divisor, 1) }
	waiting := func(instances int, where string) Row {
		return Row{
			Name: fmt.Sprint("wait/", instances), Title: "a handler that waits 2 ms, 16 shards on Kafka in " + where, Kind: Events,
			Shards: 16, JobTime: 2 * time.Millisecond, Records: part(50), Keys: part(10),
			Transport: store.Server, Instances: store.Instances{Count: instances},
		}
	}
	// The events end with a whole minute, so that the last windows close as soon as the processor is idle.
	const eventsInMinute = 60_000
	memory := func(name, where string, transport store.Transport) Row {
		return Row{
			Name: name, Title: "the meter with 64 shards, " + where, Kind: Scripted, Headline: harness.PeakMemory,
			Shards: 64, Meter: true, Records: part(2*eventsInMinute) * eventsInMinute, Keys: part(10),
			Transport: transport, Timed: Timed{Once: true, TimeFactor: 50},
		}
	}
	return []Row{
		{
			Name: "compute", Title: "a handler that computes for 200 µs, 2 shards", Kind: Events, Synced: true,
			Shards: 2, Steps: computeSteps, Records: part(50), Keys: part(10),
		},
		waiting(1, "1 instance"), waiting(4, "4 instances"),
		{
			Name: "meter", Title: "the meter with 8 shards", Kind: Events, Synced: true,
			Shards: 8, Meter: true, Records: part(4), Keys: part(10),
		},
		{
			Name: "deploy", Title: fmt.Sprintf("pauses of 8 shards with %s keys", count(sizes.Records)), Kind: Scripted,
			Headline: harness.DeployMovedPause, Shards: 8, Records: sizes.Records, Keys: sizes.Records,
			Transport: store.Server, Instances: store.Instances{Count: 3}, Timed: Timed{TimeFactor: 25},
		},
		memory("memory", "embedded", ""), memory("memory/kafka", "on Kafka", store.Server),
	}
}

// nexmark has half a million events if -records has its default. They span 50 s.
func nexmark(sizes Sizes) []Row {
	const meanJSONBytes = 280
	query := func(number int, title string) Row {
		return Row{
			Name: fmt.Sprint("nexmark/q", number), Title: title, Kind: Events, Suite: State, Synced: true, Query: number,
			Records: max(sizes.Records/2, 1), Size: meanJSONBytes, Timed: Timed{OnDemand: true},
		}
	}
	return []Row{
		query(1, "convert each bid's price"),
		query(2, "select some bids"),
		query(3, "join auctions with their sellers"),
		query(4, "average winning price by category"),
		query(5, "most bids in a hopping window"),
		query(7, "highest bid in a tumbling window"),
		query(8, "new sellers: a join in a window"),
		query(9, "winning bid of each auction"),
		query(11, "bids in each bidder's sessions"),
		query(15, "distinct bidders and auctions by day"),
		query(17, "statistics of each auction"),
		query(18, "last bid by auction and bidder"),
		query(19, "top ten bids of each auction"),
		query(20, "join bids with their auctions"),
	}
}

// links has backlogs that fill a slow link for 30 s, and gives a client 50 s, if -records and -time have their defaults.
func links(sizes Sizes) (rows []Row) {
	for _, link := range []struct {
		name, title   string
		rate, records int
	}{
		{"50ms", "no limit of rate", 0, sizes.Records / 5},
		{"10Mbit", "10 Mbit/s", 10e6, sizes.Records / 27},
		{"1Mbit", "1 Mbit/s", 1e6, sizes.Records / 270},
	} {
		add := func(name, work string, partitions, storedBatch int) {
			rows = append(rows, Row{
				Name: link.name + "/" + name, Title: work + ", " + link.title, Kind: Scripted, Headline: harness.Rate,
				Size: 1000, Partitions: partitions, Records: max(link.records, 1),
				Link:  LinkWork{Rate: link.rate, RoundTrip: 50 * time.Millisecond, StoredBatch: storedBatch},
				Timed: Timed{Once: link.rate > 0, TimeFactor: 250},
			})
		}
		add("produce", "produce", 16, 0)
		add("consume", "consume", 16, 16_000)
		add("produce/one", "produce to one partition", 1, 0)
		add("consume/one", "consume one partition", 1, 16_000)
		for _, kB := range []int{200, 600, 1000} {
			add(fmt.Sprintf("consume/%dkB", kB), fmt.Sprintf("consume batches of %d kB", kB), 16, 1000*kB)
			add(fmt.Sprintf("consume/one/%dkB", kB), fmt.Sprintf("consume batches of %d kB from one partition", kB), 1, 1000*kB)
		}
	}
	return rows
}

// idleService lasts for 30 s if -time has its default, so that it includes the engine's rarer chores.
func idleService() []Row {
	return []Row{{
		Name: "service", Title: "CPU time in each second of an idle engine with ten queues, a scheduler and an outbox",
		Kind: Scripted, Headline: harness.IdleCPU, Timed: Timed{Once: true, TimeFactor: 150},
	}}
}

func count(n int) string { return humanize.Comma(int64(n)) }
