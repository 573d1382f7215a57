// Package pages renders a directory or a cluster for the browser, from the operations of package ops. stream/web serves it in a
// program, and the runnel command for a directory.
//
// A screen is chosen by the query alone, such as "?topic=orders", and each link is only a query. So the pages work
// under any prefix and behind any proxy without configuration, and for names that are not valid in a path.
//
// Nothing runs between requests, but the load of a processor's state that one has begun. An open page refreshes itself, and each
// response says how long it has to wait before the next refresh.
package pages

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// UseFunc calls fn with a target that has the access and reports to o.
type UseFunc func(ctx context.Context, access ops.Access, o ops.Observer, fn func(*ops.Target) error) error

// Config configures a Site. Fields that stream/web has too are explained there.
type Config struct {
	Use    UseFunc
	Logger *slog.Logger

	Name         string
	AllowChanges bool
	AllowRemote  bool
	ShowState    bool
	Authenticate func(http.ResponseWriter, *http.Request) bool
	Hide         func(*stream.Record)
	Search       SearchLimits

	TrustedOrigins []string
	// OriginFlag is the command's flag for TrustedOrigins. If it is set, refusals name it in place of a program's options.
	OriginFlag string
}

// Site is the http.Handler of all pages.
type Site struct {
	config          Config
	origins         http.CrossOriginProtection
	invalidOrigin   error // of Config.TrustedOrigins
	trends          trends
	processorTrends processorTrends
	changes         recentChanges
	searches        chan struct{} // has one element for each that runs
}

// New returns a site. c.Use and c.Logger are required.
func New(c Config) *Site {
	c.Search.setDefaults()
	if c.Hide != nil {
		c.Hide = hook(c.Hide).withProcessors()
		if !c.ShowState {
			c.Hide = hook(c.Hide).withoutState()
		}
	}
	s := &Site{config: c, searches: make(chan struct{}, maxSearches)}
	s.invalidOrigin = s.trustOrigins(c.TrustedOrigins)
	return s
}

// UseClient returns the Config.Use for an engine of this process, or for a client of a cluster; see ops.InProgram.
func UseClient(c stream.Client) UseFunc {
	return func(_ context.Context, _ ops.Access, o ops.Observer, fn func(*ops.Target) error) error {
		return fn(ops.InProgram(c, o))
	}
}

// ServeHTTP implements http.Handler.
func (s *Site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w.Header())
	if !s.admit(w, r) {
		return
	}
	v := newVisit(s, w, r)
	if v.query.Has("asset") && r.Method != http.MethodPost {
		serveAsset(w, r, v.query.Get("asset"))
		return
	}

	screen, access := v.route()
	err := s.config.Use(r.Context(), access, v, func(t *ops.Target) error {
		v.target = t
		if t.IsCluster() && v.needsEngine() {
			return errNotOfCluster
		}
		err := screen()
		if errors.Is(err, stream.ErrUnknownJob) && v.query.Has("job") && !v.hasAnswered {
			return v.showPastJob(err)
		}
		return err
	})
	if err != nil {
		v.fail(err)
	}
}

// route returns the screen that the request asks for, and what that needs of the directory.
func (v *visit) route() (screen func() error, _ ops.Access) {
	has := v.query.Has
	switch {
	case v.request.Method == http.MethodPost:
		return v.applyChange, ops.Write
	case has("schedule") && has("change"):
		return v.confirmScheduleRun, ops.ReadAll
	case has("schedule"):
		return v.showSchedule, ops.ReadAll
	case has("find"):
		return v.findAnywhere, ops.ReadLogs
	case has("queue") && has("job") && has("change"):
		return v.confirmRepair, ops.ReadAll
	case has("queue") && has("change"):
		return v.confirmChange, ops.ReadAll
	case has("queue") && has("job") && has("record"):
		return v.showRecordOfJob, ops.ReadAll
	case has("queue") && has("job"):
		return v.showJob, ops.ReadAll
	case has("queue") && has("search"):
		return v.searchJobs, ops.ReadAll
	case has("queue"):
		return v.showQueue, ops.ReadAll
	case has("group"):
		return v.showGroup, ops.ReadAll
	case has("topic") && has("search"):
		return v.searchRecords, ops.ReadLogs
	case has("topic") && (has("offset") || has("previous")):
		return v.showRecord, ops.ReadLogs
	case has("topic"):
		return v.showTopic, ops.ReadLogs
	case has("processor"):
		return v.showProcessor, ops.ReadLogs
	case v.query.Get("list") == "processors":
		return v.showProcessors, ops.ReadLogs
	case v.query.Get("list") == "schedules":
		return v.showSchedules, ops.ReadLogs
	case has("list"):
		return v.showList, ops.ReadLogs
	}
	return v.showOverview, ops.ReadLogs
}
