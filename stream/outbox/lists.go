package outbox

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

const (
	// listTopic has one partition, and holds the last list of the sessions of every outbox.
	listTopic = "_runnel_outbox"

	// sessionLimit is above the id of every session.
	sessionLimit = math.MaxInt64

	// listWait is how long a poll for lists waits. A poll that finds only transaction markers takes that long.
	listWait = 10 * time.Millisecond
)

var listPartition = stream.TopicPartition{Topic: listTopic}

// position names a list.
type position struct{ session, number int64 }

// list names the rows that one transaction has produced. Its JSON is the value of a record of listTopic.
type list struct {
	Session int64    `json:"session"`
	Number  int64    `json:"list"`
	IDs     []int64  `json:"ids"`
	Tokens  []string `json:"tokens"`
}

// keyPrefix returns the prefix of the keys of an outbox's lists. The rest of a key is the session.
func keyPrefix(name string) string { return name + "/" }

func listKey(name string, session int64) []byte {
	return strconv.AppendInt([]byte(keyPrefix(name)), session, 10)
}

func (l list) position() position { return position{l.Session, l.Number} }

func (l list) encode() []byte {
	value, _ := json.Marshal(l) // numbers and strings cannot fail
	return value
}

func (l list) record(name string) *stream.Record {
	return &stream.Record{Topic: listTopic, Key: listKey(name, l.Session), Value: l.encode()}
}

func parseList(value []byte) (list, error) {
	var l list
	if err := json.Unmarshal(value, &l); err != nil {
		return list{}, err
	}
	if l.Session <= 0 || l.Number <= 0 || len(l.IDs) == 0 || len(l.IDs) != len(l.Tokens) {
		return list{}, errors.New("it lacks its session, its number or rows")
	}
	for _, token := range l.Tokens {
		if !identity.IsRowToken(token) {
			return list{}, fmt.Errorf("%.40q is not a token", token)
		}
	}
	return l, nil
}

// ensureListTopic creates listTopic if it is missing, and refuses one that would lose lists or their order. It returns the topic's
// id, which stands for the engine.
func (r *relay) ensureListTopic(ctx context.Context) (id string, _ error) {
	// Each session reads the whole topic, so its segments are small, and in an engine transaction markers go soon.
	topic := owntopic.Compacted(listTopic, map[string]string{"segment.bytes": strconv.Itoa(4 << 20), owntopic.TombstoneRetention: "60000"})
	if err := topic.Create(ctx, r.client); err != nil {
		return "", fmt.Errorf("topic %s: %w", listTopic, err)
	}
	infos, err := r.client.Admin().Topics(ctx, listTopic)
	if err != nil {
		return "", fmt.Errorf("topic %s: %w", listTopic, err)
	}
	policy := infos[0].Config["cleanup.policy"]
	if infos[0].Partitions != 1 || policy != "compact" {
		return "", fmt.Errorf("%w: topic %s needs 1 partition and the cleanup.policy compact, but has %d and %q",
			stream.ErrInvalidConfig, listTopic, infos[0].Partitions, policy)
	}
	if !r.hasUpgradedTopic {
		if err := topic.Upgrade(ctx, r.client, r.logger); err != nil {
			return "", fmt.Errorf("topic %s: %w", listTopic, err)
		}
		r.hasUpgradedTopic = true
	}
	return hex.EncodeToString(infos[0].ID[:]), nil
}

func endOfLists(ctx context.Context, client stream.Client) (int64, error) {
	ends, err := client.Admin().EndOffsets(ctx, listPartition)
	return ends[listPartition].Offset, err
}

// readLists reads the committed records of listTopic, oldest first, from an offset at least up to an end. It waits for open
// transactions. The caller sets the callbacks of read.
func readLists(ctx context.Context, client stream.Client, from, end int64, read internals.CatchUp) error {
	config := stream.ConsumerConfig{Isolation: stream.ReadCommitted, Reset: stream.ResetEarliest, MaxWait: listWait}
	consumer, err := client.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	defer consumer.Close(ctx) // it has nothing to commit
	if err := consumer.Assign(listPartition); err != nil {
		return err
	}
	if from > 0 {
		if err := consumer.Seek(listPartition, from); err != nil {
			return err
		}
	}
	read.Admin = client.Admin()
	read.Consumer = consumer
	return read.To(ctx, stream.Offsets{listPartition: {Offset: end}})
}
