package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream/remote"
)

func init() { register((*app).remoteCommand) }

func (a *app) remoteCommand() *cobra.Command {
	list := a.storeCommand("list", "Show which times a remote copy can restore, its writer and its size",
		"runnel remote list s3://backups/shop", a.listRemote)
	verify := a.storeCommand("verify", `Read a whole remote copy and report damage

It downloads every object that a restore to any time could need, and changes nothing. The writer may be running.
Exit status: 0 without damage, 1 with damage or a wrong key, 2 if the check is incomplete.`,
		"runnel remote verify s3://backups/shop", a.verifyRemote)
	status := dirCommand("status", `Ask a running program how far its remote copy is behind

Exit status: 0 while the copy works, 2 if it fails or there is none.`,
		"runnel remote status ./data",
		func(dir string) error { return run(a, dir, ops.ShowRemote, struct{}{}, a.printRemoteStatus) })

	c := family("remote", "Show, check and rewind the copy in an object store", list, a.pointsCommand(), a.rewindCommand(), verify, status)
	c.Use = "remote URL"
	return c
}

// storeCommand is dirCommand for a command whose only argument is the URL of a store.
func (a *app) storeCommand(name, help, example string, fn func(remote.Store) error) *cobra.Command {
	var f storeFlags
	c := dirCommand(name, help+"\n\n"+storeHelp, example, func(url string) error {
		store, err := f.open(a.ctx, url)
		if err != nil {
			return err
		}
		return fn(store)
	})
	c.Use = name + " URL"
	c.Args = func(c *cobra.Command, args []string) error {
		if len(args) != 1 || !isURL(args[0]) {
			return usageError(c, "one URL is needed, such as s3://name/prefix or file:///path")
		}
		return nil
	}
	c.ValidArgsFunction = cobra.NoFileCompletions
	f.addFlags(c)
	return c
}

// remoteListing is the result of remote list; see replica.Summary.
type remoteListing struct {
	Engine      string `json:"engine"`
	Service     string `json:"service,omitzero"`
	From        string `json:"from"`
	To          string `json:"to"`
	Written     string `json:"written"`
	Closed      bool   `json:"closed"`
	Sync        bool   `json:"sync"`
	Term        int64  `json:"term"`
	Rank        int64  `json:"rank"`
	LeaseMillis int64  `json:"lease_ms"`
	Partitions  int    `json:"partitions"`
	Bytes       int64  `json:"bytes"`
	Objects     int    `json:"objects"`
	StoredBytes int64  `json:"stored_bytes"`
}

func (a *app) listRemote(store remote.Store) error {
	h, err := replica.List(a.ctx, store)
	if err != nil {
		return err
	}
	l := remoteListing{
		Engine: h.Engine, Service: h.Service, From: formatTime(h.From), To: formatTime(h.To), Written: formatTime(h.Written),
		Closed: h.Released, Sync: h.Sync, Term: h.Term, Rank: h.Rank, LeaseMillis: h.Lease.Milliseconds(),
		Partitions: h.Partitions, Bytes: h.Bytes, Objects: h.Objects, StoredBytes: h.StoredBytes,
	}
	state := "last seen"
	if l.Closed {
		state = "closed"
	}
	engine := l.Engine
	if l.Service != "" {
		engine += fmt.Sprintf(", of the service %q", l.Service)
	}
	return errors.Join(
		a.out.result(l, "engine:   %s", engine),
		a.out.textf("history:  from %s to %s", l.From, l.To),
		a.out.textf("writer:   %s at %s; rank %d, lease %v, sync %t", state, l.Written, l.Rank, h.Lease, l.Sync),
		a.out.textf("logs:     %s in %s", formatSize(l.Bytes), english.Plural(l.Partitions, "partition", "")),
		a.out.textf("stored:   %s in %s", formatSize(l.StoredBytes), english.Plural(l.Objects, "object", "")))
}

// remoteFinding and remoteSummary are the results of remote verify. Their fields have the same names as in the results of verify.
type remoteFinding struct {
	Damage  bool   `json:"damage"`
	Problem string `json:"problem"`
}

type remoteSummary struct {
	Damaged int   `json:"damaged"`
	Objects int   `json:"objects"`
	Bytes   int64 `json:"bytes"`
}

func (a *app) verifyRemote(store remote.Store) error {
	damaged := 0
	read, err := replica.Verify(a.ctx, &progressStore{Store: store, out: a.out}, func(damage error) {
		damaged++
		_ = a.out.result(remoteFinding{true, damage.Error()}, "damage: %v", damage) // an error ends a.ctx
	})
	if err == nil {
		text := fmt.Sprintf("Checked %s (%s)", english.Plural(read.Objects, "object", ""), formatSize(read.Bytes))
		if damaged == 0 {
			text += ": no damage"
		}
		err = a.out.result(map[string]remoteSummary{"summary": {damaged, read.Objects, read.Bytes}}, "%s.", text)
	}
	return withDamage(err, damaged, "unless the key is wrong, a running writer repairs the newest state; times before that may be lost")
}

// progressStore shows on the progress line how much has been read from a store.
type progressStore struct {
	remote.Store
	out  *output
	read atomic.Int64
}

func (s *progressStore) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := s.Store.Get(ctx, name)
	s.out.Progress(ops.Progress{What: "read", Done: s.read.Add(int64(len(data))), Bytes: true})
	return data, err
}

func (a *app) printRemoteStatus(s ops.RemoteStatus) error {
	state := "ok"
	if s.Error != "" {
		state = "failing"
	}
	lag := time.Duration(s.LagMillis) * time.Millisecond
	err := a.out.table("STATE", "LAG", "ERRORS", "REQUESTS", "SENT", "RECEIVED").
		row(s, state, lag, s.Errors, s.Requests(), formatSize(s.SentBytes), formatSize(s.ReceivedBytes))
	if s.Damaged > 0 {
		a.out.Notef("%s of the copy had been lost", english.Plural(int(s.Damaged), "object", ""))
	}
	for _, standby := range s.Standbys {
		state := "follows"
		if standby.IsSilent {
			state = fmt.Sprint("has been silent for ", (time.Duration(standby.SilenceMillis) * time.Millisecond).Round(time.Second))
		}
		a.out.Notef("the standby on %q, of rank %d, %s", standby.Host, standby.Rank, state)
	}
	if err == nil && s.Error != "" {
		return fmt.Errorf("the remote copy is failing: %s", s.Error)
	}
	return err
}
