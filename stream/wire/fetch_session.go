package wire

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/log"
)

// The session epochs of a full fetch.
const (
	newSession = 0
	noSession  = -1
)

// maxUnknownPartitions is how many partitions that do not exist a connection remembers between fetches.
const maxUnknownPartitions = 1024

// fetchSession holds the partitions of a fetch. If it has an id, it lasts across fetches, and requests and responses list only the
// changes (KIP-227). Each connection has one session, so there is no cache to evict from. A client that reconnects starts a new
// session.
type fetchSession struct {
	id, epoch int32 // id 0: none; epoch is that of the next request
	byID      bool
	parts     []fetchPartition
	index     map[fetchKey]int // into parts
	first     int              // where the next fetch begins, so that a busy partition starves no other
}

type fetchKey struct {
	topic  topicRef
	number int32
}

type logBounds struct{ start, stable, watermark int64 }

var unknownBounds = logBounds{-1, -1, -1}

type fetchPartition struct {
	fetchKey
	offset          int64
	epoch, maxBytes int32
	told            logBounds // what the client knows

	// The state of the current fetch.
	p      *broker.Partition
	f      *broker.LogHandle
	bounds logBounds
	limit  int64 // bounds.stable or bounds.watermark
	err    error
	got    log.Fetched
	lease  fetchLease
}

// keyOf returns the key of a partition. It truncates a name that is too long for any topic, since the name is hashed and kept for
// each partition.
func (s *fetchSession) keyOf(name string, id [16]byte, n int32) fetchKey {
	if len(name) > kafka.MaxTopicName {
		name = name[:kafka.MaxTopicName] + "..."
	}
	return fetchKey{topicRef{name, id, s.byID}, n}
}

// update applies a request.
func (s *fetchSession) update(req *kmsg.FetchRequest, server *Server) error {
	switch byID := req.Version >= 13; {
	case req.SessionEpoch == newSession || req.SessionEpoch == noSession:
		clear(s.index)
		*s = fetchSession{byID: byID, parts: s.parts[:0], index: s.index}
		for req.SessionEpoch == newSession && s.id == 0 {
			s.id = server.sessionIDs.Add(1) & math.MaxInt32
		}
	case s.id == 0 || req.SessionID != s.id:
		return kerr.FetchSessionIDNotFound
	case req.SessionEpoch != s.epoch:
		return kerr.InvalidFetchSessionEpoch
	case byID != s.byID:
		return kerr.FetchSessionTopicIDError
	}
	s.epoch = kafka.NextEpoch(s.epoch)
	if s.index == nil {
		s.index = map[fetchKey]int{}
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			key := s.keyOf(t.Topic, t.TopicID, p.Partition)
			i, known := s.index[key]
			if !known {
				i = len(s.parts)
				s.index[key], s.parts = i, append(s.parts, fetchPartition{fetchKey: key, told: unknownBounds})
			}
			fp := &s.parts[i]
			fp.offset = p.FetchOffset
			fp.epoch = p.CurrentLeaderEpoch
			fp.maxBytes = p.PartitionMaxBytes
		}
	}
	if req.SessionEpoch > 0 && len(req.ForgottenTopics) > 0 {
		s.forget(req.ForgottenTopics)
	}
	return nil
}

func (s *fetchSession) forget(topics []kmsg.FetchRequestForgottenTopic) {
	for _, t := range topics {
		for _, n := range t.Partitions {
			delete(s.index, s.keyOf(t.Topic, t.TopicID, n))
		}
	}
	s.parts = slices.DeleteFunc(s.parts, func(p fetchPartition) bool {
		_, kept := s.index[p.fetchKey]
		return !kept
	})
	for i := range s.parts {
		s.index[s.parts[i].fetchKey] = i
	}
}
