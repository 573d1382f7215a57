// Package web shows an engine in the browser: health, lag, records, groups, jobs and the state of processors.
//
//	http.Handle("/runnel/", web.Handler(eng, web.WithPassword(os.Getenv("PAGE_PASSWORD"))))
//
// The page is read-only by default. It loads nothing from elsewhere, and starts no work while it is not open. To see a directory without
// changing a program, run "runnel web DIR". ClientHandler shows the queues of a cluster. See [the guide to the web page].
//
// # Limits of the screens
//
//   - A screen shows the first 256 KiB of a record's value, and the first 4 KiB of a job's value.
//   - A search drops the white space around a term. To keep that, put the term in double quotes.
//   - A search for records lists them by time. A record that is older than one before it in its partition may come out of order.
//   - A question counts jobs for at most 5 s, and holds at most 512 KiB of their offsets. Beyond that, a change applies to all matches.
//   - Each handler remembers its last 1000 changes, and drops a form that it gets again.
//   - A job's exact id is found at once. To match a prefix or a key, the search reads all jobs, for at most Options.SearchTime.
//   - A screen reads at most 256 related jobs, so in a larger tree the sentence on what a job waits for may miss a failure.
//   - The page reads the last commit of each shard that the program has no copy of. It cannot tell whether such a shard is stuck, so
//     open its owner's page if its lag grows. The sums are left out while a shard is loading or cannot be read within 2 s. The card
//     on the overview has them only if the program has all shards.
//   - The screen of a processor that is stopped, or runs in another program, opens from its last commit and its consumer group. For
//     the entries, the page loads the state into a copy in TMPDIR, shows the progress, and keeps the copy until a minute after its
//     last use. A state of over 50 000 keys is loaded only when you press "Load the state" or search in that processor. Beside a
//     program without inspect.Serve, the lag is also taken from that copy.
//   - A search for a processor's key also finds the keys that have further parts. It does not cover lookups, which are not part of
//     the state. Of late records and dead letters, it finds the committed ones that mention the key in their key, value or headers:
//     in JSON as a whole string or number, in other text as a word, and in binary data anywhere. So "ann" finds the late event
//     {"Customer":"ann"} whatever its record's key is. It does not find a record from which the handler computes the key in another
//     way, such as by lowering its case. The search goes from the newest record back. At Options.SearchBytes or SearchTime it says
//     how far it has come, and offers to continue. It shows the first 4 KiB of a value; runnel state get prints all.
//
// [the guide to the web page]: https://github.com/runnelmq/runnel/blob/main/docs/operating/web.md
package web

import (
	"log/slog"
	"net/http"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/tool/pages"
	"github.com/runnelmq/runnel/stream"
)

// Options configures Handler. Begin with WithPassword, or set Authenticate: a page without it refuses every request.
type Options struct {
	// Name is shown in the header and the window's title, to tell programs apart. The default is none.
	Name string

	// AllowChanges lets every visitor run jobs and schedules now, cancel jobs, send and remove signals and messages, end sleeps, run
	// workflows again from a step, and pause and resume queues. Each change asks first, and is logged to the engine's Logger. To allow
	// changes to some visitors only, mount a second Handler for them.
	AllowChanges bool

	// AllowRemote answers any peer under any Host, also through a proxy. By default the peer and the Host must be loopback, and a request
	// with a proxy's headers is refused.
	AllowRemote bool

	// Authenticate is called for each request, concurrently, and returns whether the request may proceed. Before it returns false, it can
	// answer, such as with a redirect to a login; otherwise the answer is 403. If middleware has checked the request already, return
	// true. If Authenticate is nil, every request gets 403, with a text that says so.
	Authenticate func(w http.ResponseWriter, r *http.Request) bool

	// TrustedOrigins are the addresses under which a proxy serves the page, without a path: "http://ops.example.com:8080". Changes from
	// those origins are accepted. This is needed only behind a proxy without TLS that does not pass on the header Host. If an entry is
	// not a valid origin, every request is refused with the reason.
	TrustedOrigins []string

	// Hide can change the key, value and headers of a record before it is shown, downloaded or searched. It is called concurrently, with
	// a copy that it may overwrite and must not keep. Hide is also called for a job's result, progress, steps, signals and messages, each
	// as the value of the job's record. With Hide, a job's screen leaves out the ids and results of other jobs, and its timeline leaves
	// out values of 1024 bytes or more. Names, sizes on disk and the errors of jobs are not hidden.
	//
	// With Hide, the state of processors is shown only with ShowState, since it may hold what Hide masks in their inputs.
	//
	// An entry of a processor's state is passed twice with the Topic _runnel_state.<Name>: as it is stored, and with the application's key
	// and value and a header runnel.state, which has the Name of its table, window, timer or join. Its Offset and Timestamp may be zero. A
	// late record or a dead letter is passed with its own Topic, and with that of its origin. A field that the two calls change differently
	// is hidden whole.
	Hide func(r *stream.Record)

	// SearchBytes and SearchTime limit a search for records, which the visitor can then continue. SearchTime also limits a search for
	// jobs. The defaults are 1 GiB, counted after decompression, and 20 s. A search also ends after 100 results. Each search keeps a core
	// busy, and at most two run at a time. A search for jobs by key or kind reads all open and dead jobs. The search in all queues reads
	// the finished jobs too. The search for a processor's key gives half of both limits to its late records, and half to its dead letters.
	SearchBytes int64
	SearchTime  time.Duration

	// ShowState lets the page show the entries, late records and dead letters of all processors whose topics the client may read. The
	// page of an engine without Hide always shows them, as it shows every topic. With both options, Hide has to mask the state too.
	ShowState bool
}

// Handler returns the page of an engine. It refuses every request unless o comes from WithPassword or has Authenticate. The handler
// ignores the request's path, so it works under any prefix, with or without http.StripPrefix. It needs no Close; once the engine is
// closed, it answers 503.
//
// An open page refreshes at most once a second, and waits a hundred times as long as its last refresh took. A hidden tab
// does not refresh. A screen takes longer the more partitions it covers. The live tail shows the newest 25 records at
// each refresh, so it skips records of a busy topic. Lists and searches include the records of aborted and open
// transactions. Dead jobs are grouped by error among the 1000 that died first, but a change applies to all with that error.
//
// To show the entries of a processor that does not run with this client, the page loads its state into a copy in os.TempDir. That load
// continues if the browser leaves, and the copy is removed a minute after its last use.
//
// Changes are POSTs, and are refused from another origin. The page cannot be framed, and runs no script but its own. It
// takes no header, such as X-Forwarded-User, as proof of a login.
func Handler(eng *stream.Engine, o *Options) http.Handler { return ClientHandler(eng, o) }

// ClientHandler is Handler for any client: an engine, one from cluster.Connect, or a wrapper of either. It has the same options and
// guards, and logs to the client's Logger. For any other client, each screen says that it is not supported.
//
// For a cluster, the page shows the schedules, and all queues that the client may see, with their workers, jobs and keepers. A keeper is
// the process that runs a queue for workers in other processes. The page has no screens for topics and consumer groups. For a share group
// it shows only the backlog, and it sees other queues only if the client has opened one with a keeper, or has cluster.Options.FullQueues.
// An open page refreshes at least every ten seconds. It also shows each processor, and with Options.ShowState its keys and values.
//
// Viewing a queue on Kafka that has no keeper costs as much as it does through a cluster.Monitor. A change makes the client the queue's
// keeper for a minute, as any call of stream.Jobs does.
func ClientHandler(client stream.Client, o *Options) http.Handler {
	if usercode.IsNil(client) {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, stream.ErrInvalidConfig.Error()+": the client is nil", http.StatusInternalServerError)
		})
	}
	if o == nil {
		o = &Options{}
	}
	return pages.New(pages.Config{
		Use: pages.UseClient(client), Logger: loggerOf(client), Name: o.Name, AllowChanges: o.AllowChanges,
		AllowRemote: o.AllowRemote, Authenticate: o.Authenticate, TrustedOrigins: o.TrustedOrigins,
		ShowState: o.ShowState, Hide: o.Hide, Search: pages.SearchLimits{Bytes: o.SearchBytes, Time: o.SearchTime},
	})
}

func loggerOf(client stream.Client) *slog.Logger {
	if cluster := internals.ClusterOf(client); cluster != nil {
		return cluster.Logger()
	}
	if broker := internals.Broker(client); broker != nil {
		return broker.Logger()
	}
	return slog.Default()
}
