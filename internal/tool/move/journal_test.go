package move

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The journal stays on the cluster, where later releases read it. These are the entries of a switch for a shared topic.
func TestStoredNamesOfASharedTopic(t *testing.T) {
	stored := []string{
		`{"at":0,"op":"claim","topic":"shared"}`,
		`{"at":1,"op":"switched","topic":"shared"}`,
		`{"at":2,"op":"switched","topic":"shared","names":["invoice","shop"]}`,
		`{"at":3,"op":"switched","topic":"shared","names":["sweep"]}`,
	}
	j := &journal{topics: map[string]*topicState{}}
	for offset, text := range stored {
		kit.Check(t, j.replay(int64(offset), []byte(text)))
	}
	kit.Eq(t, "switched", j.topics["shared"].switched, true)
	kit.Eq(t, "names", j.topics["shared"].ownNames, []string{"invoice", "shop", "sweep"})

	written := kit.Must(json.Marshal(entry{At: 3, Op: opSwitched, Topic: "shared", Names: []string{"sweep"}}))(t)
	kit.Eq(t, "entry", string(written), stored[3])
}

// No journal makes the replay or a translation panic.
func FuzzJournal(f *testing.F) {
	f.Add(`{"op":"claim"}
{"op":"chunk","span":{"from":1,"next":9,"count":2,"runs":"AQI="}}
{"op":"verified","dropped":true}
{"op":"adopt"}`, int64(3))
	f.Fuzz(func(t *testing.T, entries string, offset int64) {
		j := journal{topics: map[string]*topicState{}}
		for line := range strings.Lines(entries) {
			_ = j.replay(0, []byte(line))
			for _, topic := range j.topics {
				topic.partition(0).translate(offset)
			}
		}
	})
}
