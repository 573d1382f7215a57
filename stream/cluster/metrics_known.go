package cluster

import "slices"

// These lists name the metrics that a client knows; see backend.KnownMetrics. Only the process that runs a queue reports the others.
var (
	knownByAll    = []string{"metrics_incomplete"}
	knownByClient = slices.Concat(knownByAll, []string{"log_append_batches_total", "log_append_records_total", "log_append_bytes_total"})

	// knownOfBacklog are what the brokers tell of a share group.
	knownOfBacklog = []string{"ready_records", "oldest_seconds", "clients"}
	// knownOfHeldJobs are, for a share group, about the client's own jobs.
	knownOfHeldJobs = []string{"in_work_records", "waiting_records", "waiting_until_seconds", "overrunning_records"}
	// knownOfAttempts are what a member of a share group counts itself.
	knownOfAttempts = []string{
		"delivered_total", "accepted_total", "released_total", "expired_total", "died_total", "snoozed_total", "overruns_total",
		"wait_duration_seconds", "run_duration_seconds",
	}

	knownOfFullQueue = slices.Concat(knownOfBacklog, knownOfHeldJobs,
		[]string{"dead_records", "scheduled_records", "next_due_seconds", "held_records", "paused"})
)
