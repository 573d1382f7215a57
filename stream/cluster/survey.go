package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file implements backend.Cluster, for Monitor, the command and the page.

var _ internals.Cluster = admin{}

func (a admin) Logger() *slog.Logger { return a.client.options.Logger }

func (a admin) AllQueueNames(ctx context.Context) (names []string, err error) {
	err = query(ctx, a.conn, kmsg.NewPtrListGroupsRequest(), func(resp *kmsg.ListGroupsResponse) error {
		names = nil
		for _, g := range resp.Groups {
			if g.ProtocolType == shareProtocolType { // also each queue of a Runnel
				names = append(names, g.Group)
			}
		}
		return codeError(resp.ErrorCode, "groups", nil)
	})
	if err == nil && a.client.elected() != nil {
		var full []string
		full, err = a.client.elected().Names(ctx)
		names = append(names, full...)
	}
	return slices.Compact(slices.Sorted(slices.Values(names))), err
}

// shareProtocolType is how a list of groups shows a share group.
const shareProtocolType = "share"

func (a admin) IsShareGroup(ctx context.Context, name string) (bool, error) {
	c := a.client
	if c.keeperLink.Load() != nil {
		return false, nil
	}
	if c.elected() != nil {
		if isFull, err := c.elected().Has(ctx, name); isFull || err != nil {
			return false, err
		}
	}
	_, err := describeBy(ctx, name, a.conn.describeShareGroup)
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return false, nil
	}
	return err == nil, err
}

// HasOpenedShareGroup tells stream.JobsOf which queues the client's Backend cannot reach.
func (a admin) HasOpenedShareGroup(name string) bool { return a.client.isShareQueue(name) }

func (a admin) SurveyQueues(ctx context.Context, names ...string) (_ []internals.Survey, err error) {
	ctx = backend.OnlyLooking(ctx)
	isAll := len(names) == 0
	if isAll {
		if names, err = a.AllQueueNames(ctx); err != nil {
			return nil, err
		}
	}
	surveys := make([]internals.Survey, len(names))
	var requests sync.WaitGroup
	for i, name := range names {
		requests.Go(func() {
			s, err := a.surveyQueue(ctx, name)
			if errors.Is(err, context.DeadlineExceeded) {
				err = fmt.Errorf("no answer in time: %w", err)
			}
			if err != nil {
				s = internals.Survey{Err: err}
			}
			s.Name = name
			surveys[i] = s
		})
	}
	requests.Wait()
	wasDeleted := func(s internals.Survey) bool { return isAll && errors.Is(s.Err, kafka.ErrUnknownGroup) }
	return slices.DeleteFunc(surveys, wasDeleted), nil
}

func (a admin) surveyQueue(ctx context.Context, name string) (s internals.Survey, err error) {
	switch s.IsShareGroup, err = a.IsShareGroup(ctx, name); {
	case err != nil:
	case s.IsShareGroup:
		var g stream.GroupInfo
		if g, err = a.groupInfo(ctx, name); g.Queue != nil {
			s.Info = *g.Queue
		}
	case a.client.keeper.Load() == nil:
		err = kafka.UnknownQueue(name)
	default:
		s.Keeper = a.keeperOf(ctx, name)
		s.Info, s.Pace, err = a.client.keeper.Load().MeasureQueue(ctx, name)
	}
	return s, err
}

// keeperOf returns the keeper of a queue. It asks the queue's group and not the keeper itself, so it works with a keeper of any
// version.
func (a admin) keeperOf(ctx context.Context, queue string) backend.Keeper {
	if a.client.elected() == nil {
		return backend.Keeper{State: backend.KeeperIsServer}
	}
	switch g, err := a.conn.describeClassicGroup(ctx, queue); {
	case err != nil && !errors.Is(err, kafka.ErrUnknownGroup):
		return backend.Keeper{State: backend.KeeperUnknown}
	case len(g.Members) == 0:
		return backend.Keeper{State: backend.KeeperAbsent}
	case g.chosen == nil:
		return backend.Keeper{State: backend.KeeperElecting}
	default:
		return backend.Keeper{State: backend.KeeperElected, MemberID: g.chosen.MemberID, ClientID: g.chosen.ClientID, Host: g.chosen.Host}
	}
}
