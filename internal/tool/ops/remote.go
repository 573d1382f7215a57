package ops

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// RemoteStatus describes the state and the traffic of the remote copy.
type RemoteStatus struct {
	LagMillis     int64  `json:"lag_ms"`
	Error         string `json:"error,omitzero"`
	Errors        int64  `json:"errors"`
	Creates       int64  `json:"creates"`
	Gets          int64  `json:"gets"`
	Lists         int64  `json:"lists"`
	Deletes       int64  `json:"deletes"`
	SentBytes     int64  `json:"sent_bytes"`
	ReceivedBytes int64  `json:"received_bytes"`
	Damaged       int64  `json:"damaged"`

	Sync     bool      `json:"sync"`
	Standbys []Standby `json:"standbys,omitzero"`
}

// Standby describes an instance that follows the writer's copy.
type Standby struct {
	Host          string `json:"host"`
	Rank          int64  `json:"rank"`
	SilenceMillis int64  `json:"silence_ms"`
	IsSilent      bool   `json:"silent"`
}

// LacksStandby reports whether there were standbys, and all have fallen silent.
func (s RemoteStatus) LacksStandby() bool {
	return len(s.Standbys) > 0 && s.Standbys[0].IsSilent // the most recent is first
}

// Requests counts the requests of all kinds.
func (s RemoteStatus) Requests() int64 { return s.Creates + s.Gets + s.Lists + s.Deletes }

// remoteStatusOf converts the metrics of a remote copy, and adds its standbys. It returns nil if m is nil.
func remoteStatusOf(e *stream.Engine, m *stream.RemoteMetrics) *RemoteStatus {
	if m == nil {
		return nil
	}
	s := &RemoteStatus{
		LagMillis: m.Lag.Milliseconds(), Errors: m.Errors, SentBytes: m.SentBytes, ReceivedBytes: m.ReceivedBytes,
		Creates: m.Creates, Gets: m.Gets, Lists: m.Lists, Deletes: m.Deletes, Damaged: m.Damaged,
	}
	engineCopy := internals.Broker(e).Remote
	s.Sync = engineCopy.Syncs()
	for _, standby := range engineCopy.Writer().Standbys() {
		s.Standbys = append(s.Standbys, Standby{standby.Host, standby.Rank, standby.Silence.Milliseconds(), standby.IsSilent})
	}
	if m.Err != nil {
		s.Error = m.Err.Error()
	}
	return s
}

// ShowRemote describes the remote copy of a running program.
var ShowRemote = define("remote.status", ReadAll, showRemote)

func showRemote(_ context.Context, e *stream.Engine, _ struct{}, out Out[RemoteStatus]) error {
	if !out.inProgram() {
		return errors.New("no program has the directory open; 'runnel remote list URL' shows what a store has")
	}
	writer := internals.Broker(e).Remote.Writer() // Engine.Metrics would visit every topic
	if writer == nil {
		return errors.New("the running program keeps no remote copy")
	}
	metrics := stream.RemoteMetrics(writer.Metrics())
	return out.Send(*remoteStatusOf(e, &metrics))
}

// RestoreRemote restores a remote copy, as Restore does a backup. It also returns the time of the restored state.
func RestoreRemote(
	ctx context.Context, store remote.Store, at time.Time, req BackupRequest, o Observer,
) (Copied, time.Time, error) {
	if err := req.checkOwner(); err != nil {
		return Copied{}, time.Time{}, err
	}
	info, err := stream.RestoreRemote(ctx, store, string(req.To), at, req.options(o))
	return req.result(info), info.Time, err
}
