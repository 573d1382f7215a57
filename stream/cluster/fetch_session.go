package cluster

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchSession is what one broker remembers of a consumer's fetches (KIP-227). Requests and responses then list only
// the partitions that have changed. It serves one fetch at a time. The zero value asks for a new session.
type fetchSession struct {
	id, epoch int32 // epoch is that of the next request; 0: it lists all partitions
	known     map[sessionKey]sessionPosition
}

type sessionKey struct {
	topic   string
	topicID [16]byte
	number  int32
}

type sessionPosition struct {
	offset      int64
	leaderEpoch int32
}

// shorten turns a full request into the session's next one. Call advance with the outcome.
func (s *fetchSession) shorten(req *kmsg.FetchRequest) {
	req.SessionID = s.id
	req.SessionEpoch = s.epoch
	before := s.known
	s.known = make(map[sessionKey]sessionPosition, len(before))
	for i := range req.Topics {
		t := &req.Topics[i]
		t.Partitions = slices.DeleteFunc(t.Partitions, func(p kmsg.FetchRequestTopicPartition) bool {
			key := sessionKey{t.Topic, t.TopicID, p.Partition}
			s.known[key] = sessionPosition{p.FetchOffset, p.CurrentLeaderEpoch}
			old, known := before[key]
			delete(before, key)
			return known && old == s.known[key]
		})
	}
	req.Topics = slices.DeleteFunc(req.Topics, func(t kmsg.FetchRequestTopic) bool { return len(t.Partitions) == 0 })

	for key := range before {
		req.ForgottenTopics = append(req.ForgottenTopics, kmsg.FetchRequestForgottenTopic{
			Topic: key.topic, TopicID: key.topicID, Partitions: []int32{key.number},
		})
	}
}

// advance updates the session after a fetch. After an error it is unknown what the broker has applied, so the next request starts a
// new session.
func (s *fetchSession) advance(resp *kmsg.FetchResponse, err error) {
	switch {
	case isSessionError(err), err == nil && resp.SessionID == 0: // 0: the broker has no room for a session
		*s = fetchSession{}
	case err != nil:
		*s = fetchSession{id: s.id}
	default:
		s.id = resp.SessionID
		s.epoch = kafka.NextEpoch(s.epoch)
	}
}

// isSessionError reports whether a fetch has failed only because the broker and the client disagree about the session.
func isSessionError(err error) bool {
	return isAny(err, kerr.FetchSessionIDNotFound, kerr.InvalidFetchSessionEpoch, kerr.FetchSessionTopicIDError)
}

// closeFetchSession frees a place in the broker's cache, which otherwise stays taken for two minutes.
func closeFetchSession(ctx context.Context, broker kmsg.Requestor, id int32) {
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	req := kmsg.NewPtrFetchRequest()
	req.SessionID = id
	req.SessionEpoch = -1
	_, _ = req.RequestWith(ctx, broker)
}
