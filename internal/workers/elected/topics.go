package elected

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/statelog"
	"github.com/runnelmq/runnel/stream"
)

const (
	topicPrefix = "_runnel."
	// replyPartitions divides the replies among the clients, each of which reads one partition. An operator may have made fewer.
	replyPartitions = 8
)

// site is the place of one queue in a cluster.
type site struct {
	*Options
	queue                 string // also the name of its group
	state, calls, replies string // its topics
	transactionalID       string
}

func newSite(o *Options, queue string) *site {
	prefix := topicPrefix + escape(queue)
	return &site{
		Options: o, queue: queue,
		state: prefix + ".state", calls: prefix + ".calls", replies: prefix + ".replies", transactionalID: prefix + ".records",
	}
}

// escape encodes a queue's name for use in the names of its topics. The result has no dot, so a right on one queue's prefix
// covers no other queue. Kafka also treats "." and "_" as the same character.
func escape(queue string) string {
	var escaped []byte
	for _, c := range []byte(queue) {
		if c == '-' || ('0' <= c && c <= '9') || ('A' <= c && c <= 'Z') || ('a' <= c && c <= 'z') {
			escaped = append(escaped, c)
		} else {
			escaped = fmt.Appendf(escaped, "_%02x", c)
		}
	}
	return string(escaped)
}

// Rights lists what an instance needs to open a queue, and to be its keeper.
func Rights(queue string) string {
	return fmt.Sprintf("Create, Read, Write, Delete and DescribeConfigs on the topics with the prefix %q, Read on the group %q and on the "+
		"queue's topics, Write on its DeadLetter, and for workflows Write on the transactional id %q",
		topicPrefix+escape(queue)+".", queue, newSite(nil, queue).transactionalID)
}

// QueueOfTopic returns the queue that has created a topic for itself, or "".
func QueueOfTopic(topic string) string {
	escaped, _, _ := strings.Cut(strings.TrimPrefix(topic, topicPrefix), ".")
	queue, _ := url.PathUnescape(strings.ReplaceAll(escaped, "_", "%"))
	if s := newSite(nil, queue); topic == s.state || topic == s.calls || topic == s.replies {
		return queue
	}
	return ""
}

func firstOf(topic string) stream.TopicPartition { return stream.TopicPartition{Topic: topic} }

func (s *site) hasTopic(ctx context.Context, name string) (bool, error) {
	found, err := s.Cluster.Topics(ctx, []string{name})
	return len(found) > 0, err
}

func (s *site) exists(ctx context.Context) (bool, error) { return s.hasTopic(ctx, s.calls) }

// isCreated reports whether the queue exists. Unlike exists, it returns false for topics that an operator has created ahead and
// no keeper has used. It needs the rights of a keeper.
func (s *site) isCreated(ctx context.Context) (bool, error) {
	found, err := s.Cluster.Topics(ctx, []string{s.state, s.calls, s.replies})
	if found[s.calls].Leaders == nil || err != nil {
		return false, err
	}
	isUnused, err := s.isUnused(ctx, found)
	return !isUnused, err
}

// isMadeAhead reports whether an operator has made the queue's topics, and no instance has used them. It is false in doubt, as when a
// broker that is behind the others does not show them.
func (s *site) isMadeAhead(ctx context.Context) bool {
	found, err := s.Cluster.Topics(ctx, []string{s.state, s.calls, s.replies})
	if found[s.calls].Leaders == nil || err != nil {
		return false
	}
	isUnused, _ := s.isUnused(ctx, found)
	return isUnused
}

// isUnused reports whether the queue's topics, as far as they were found, have never had a keeper. Every keeper writes to the
// topic of replies, so a queue whose state has been deleted is not mistaken for a new queue. The keeper's offset in the group
// shows the same, for a week.
func (s *site) isUnused(ctx context.Context, found map[string]Topic) (bool, error) {
	for _, topic := range []string{s.state, s.replies} { // a client that only calls may have tried
		if found[topic].Leaders == nil {
			continue
		}
		if ends, err := s.Cluster.Ends(ctx, stream.ReadUncommitted, firstOf(topic)); ends[firstOf(topic)].Offset > 0 || err != nil {
			return false, err
		}
	}
	g, err := s.Cluster.Group(ctx, s.queue)
	_, hasRun := g.Offsets[firstOf(s.calls)]
	return !hasRun && err == nil, err
}

// confirmMissing returns verdict if all brokers agree that there is no such topic. One of them may be behind the others.
func (s *site) confirmMissing(ctx context.Context, topic string, verdict error) error {
	if s.Cluster.IsDeleted(ctx, topic, meta.TopicID{}) {
		return verdict
	}
	return fmt.Errorf("%w: a broker does not show the topic %s, and not all agree", kafka.ErrTimeout, topic)
}

// checkName returns an error if a new queue cannot have the name. fromGroup is the queue's QueueConfig.FromGroup.
func (s *site) checkName(ctx context.Context, fromGroup string) error {
	if kafka.CheckTopicName(s.replies) != nil {
		return fmt.Errorf("%w: the queue's name is too long for its topic %s", kafka.ErrInvalidGroup, s.replies)
	}
	if !utf8.ValidString(s.queue) {
		return fmt.Errorf("%w: %q is not UTF-8, which Kafka needs for the queue's group", kafka.ErrInvalidGroup, s.queue)
	}
	g, err := s.Cluster.Group(ctx, s.queue)
	delete(g.Offsets, firstOf(s.calls)) // of a queue that has been deleted
	switch {
	case err != nil:
		return err
	case g.IsShareGroup:
		return fmt.Errorf("%w: %q is a share group, which cannot get a keeper; open it without FullQueues, or choose another name",
			kafka.ErrInconsistentProtocol, s.queue)
	case fromGroup != s.queue && (g.Members > 0 || len(g.Offsets) > 0):
		return fmt.Errorf("%w; QueueConfig.FromGroup turns it into one", kafka.NotAQueue(s.queue))
	case fromGroup == "":
		return nil
	}
	if g, err = s.Cluster.Group(ctx, fromGroup); err != nil {
		return err
	}
	if isQueue, _ := newSite(s.Options, fromGroup).exists(ctx); isQueue || g.IsShareGroup { // its topics may be hidden
		return kafka.NotAGroup(fromGroup)
	}
	if g.Members > 0 {
		return fmt.Errorf("%w: %q still has consumers, so a queue cannot start at its offsets", kafka.ErrGroupNotEmpty, fromGroup)
	}
	return nil
}

// ensure creates the queue's topics unless it exists. Other instances may do so at the same time.
func (s *site) ensure(ctx context.Context, fromGroup string) error {
	if isCreated, err := s.isCreated(ctx); isCreated || err != nil {
		return err
	}
	if refusal := s.checkName(ctx, fromGroup); refusal != nil {
		if isCreated, _ := s.isCreated(ctx); isCreated { // the group is that of a quicker instance
			return nil
		}
		return refusal
	}
	if err := s.createState(ctx); err != nil {
		return err
	}
	log, err := s.openStateLog(ctx)
	if err != nil {
		return err
	}
	defer log.close()
	if err := statelog.Create(ctx, log); err != nil {
		return err
	}
	return s.publish(ctx)
}

// keepsAll has the settings without which Kafka would remove parts of the state.
var keepsAll = map[string]string{"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}

// createState creates the state topic, or checks the settings of an existing one.
func (s *site) createState(ctx context.Context) error {
	settings := s.unlessGiven(map[string]string{"segment.bytes": "67108864", "segment.ms": "86400000"})
	maps.Copy(settings, keepsAll)
	if exists, _ := s.hasTopic(ctx, s.state); exists { // createTopic gets the same error
		return s.checkSettings(ctx, kafka.ErrInvalidConfig)
	}
	return s.createTopic(ctx, s.state, 1, settings)
}

// publish creates the topics of replies and of calls, which makes the queue exist. The state must have been written before.
func (s *site) publish(ctx context.Context) error {
	if err := s.createTransient(ctx, s.replies, replyPartitions); err != nil {
		return err
	}
	return s.createTransient(ctx, s.calls, 1)
}

func (s *site) createTransient(ctx context.Context, name string, partitions int) error {
	settings := s.unlessGiven(map[string]string{"retention.ms": "3600000", "segment.ms": "3600000"})
	settings["cleanup.policy"] = "delete"
	return s.createTopic(ctx, name, partitions, settings)
}

// unlessGiven removes the settings for which the program has given TopicDefaults, since a policy of the cluster may demand the
// program's values. -1 is the client's own default, and does not count as given.
func (s *site) unlessGiven(settings map[string]string) map[string]string {
	for name := range settings {
		if given := s.TopicDefaults[name]; given != "" && given != "-1" {
			delete(settings, name)
		}
	}
	return settings
}

func (s *site) createTopic(ctx context.Context, name string, partitions int, settings map[string]string) error {
	if err := s.Cluster.CreateTopic(ctx, name, partitions, settings); err != nil {
		return fmt.Errorf("cannot create the queue's topic: %w", err)
	}
	return nil
}

// checkState returns an error if the state topic of a queue that exists is missing, or is set to lose records.
func (s *site) checkState(ctx context.Context) error {
	found, err := s.Cluster.Topics(ctx, []string{s.state, s.calls})
	switch {
	case err != nil:
		return err
	case found[s.calls].Leaders == nil:
		return s.confirmMissing(ctx, s.calls, s.unknown(found[s.state].Leaders != nil))
	case found[s.state].Leaders == nil:
		return s.confirmMissing(ctx, s.state, s.stateError(fmt.Errorf("%w: the topic has been deleted", statelog.ErrIncomplete)))
	case found[s.state].ID == meta.TopicID{}:
		return fmt.Errorf("%w: the cluster has no topic ids; a queue with a keeper needs Kafka 3.5 or later", kafka.ErrUnsupported)
	}
	return s.checkSettings(ctx, kafka.ErrCorrupt)
}

// checkSettings returns an error of this kind if the state topic is set to lose records.
func (s *site) checkSettings(ctx context.Context, kind error) error {
	settings, err := s.Cluster.Settings(ctx, s.state)
	var has, needs []string
	for _, name := range slices.Sorted(maps.Keys(keepsAll)) {
		if got, isShown := settings[name]; isShown && got != keepsAll[name] {
			has = append(has, fmt.Sprintf("%s=%.40q", name, got))
			needs = append(needs, name+"="+keepsAll[name])
		}
	}
	if len(has) > 0 {
		return fmt.Errorf("%w: %s has %s, but must have neither compaction nor a retention; set %s", kind, s.state, strings.Join(has, " and "),
			strings.Join(needs, " and "))
	}
	return err
}

// unknown is the error for a queue without its topic of calls.
func (s *site) unknown(hasState bool) error {
	err := kafka.UnknownQueue(s.queue)
	if hasState {
		return fmt.Errorf("%w: %s is missing; the state is there, so opening the queue brings it back", err, s.calls)
	}
	return err
}

// stateError adds the topic's name, and any remedy, to an error in reading the state.
func (s *site) stateError(err error) error {
	if errors.Is(err, statelog.ErrIncomplete) {
		err = fmt.Errorf("%w; Admin.DeleteGroup starts the queue over, which runs all records of its topics again", err)
	}
	return fmt.Errorf("cannot read %s: %w", s.state, err)
}

// remove deletes the queue's topics and its group. After an error it can be repeated. Errors: kafka.ErrGroupNotEmpty.
func (s *site) remove(ctx context.Context) error {
	admin := s.Cluster.Admin()
	switch err := admin.DeleteGroup(ctx, s.queue); {
	case errors.Is(err, kafka.ErrGroupNotEmpty):
		return fmt.Errorf("%w, or another client has looked at it within the last minute", kafka.QueueIsOpen(s.queue))
	case err != nil && !errors.Is(err, kafka.ErrUnknownGroup):
		return err
	}
	for _, topic := range []string{s.calls, s.replies, s.state} {
		if err := admin.DeleteTopic(ctx, topic); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return err
		}
	}
	return nil
}
