// Package export writes and reads the export of a processor's state, a file of JSON Lines. docs/dev/format.md has the form, which
// every later release must read.
//
// People edit and filter these files. So no line depends on another, the last one counts nothing, and no number of our own is too
// large for a tool that reads numbers as floats.
package export

import (
	"encoding/json"

	"github.com/runnelmq/runnel/internal/processor/form"
)

// Format is the version of the form that this release writes, and the highest that it reads. A reader refuses unknown fields, so a
// new field needs a new version.
const Format = 3

// Header is the first line, and the first of each further shard. It says at which checkpoint the export was made.
type Header struct {
	Format    int      `json:"runnel_export"`
	Processor string   `json:"processor"`
	Shard     *int     `json:"shard,omitzero"`
	Shards    int      `json:"shards,omitzero"`
	RuledOut  []string `json:"ruled_out,omitempty"`
	Number    int64    `json:"commits"`
	ID        uint64   `json:"id,string"`
	History   uint64   `json:"history,string,omitzero"`
	Keys      int64    `json:"records"`
	Sum       uint64   `json:"sum,string"`
	Late      int64    `json:"late,omitzero"`
	Dead      int64    `json:"dead,omitzero"`
	Erasures  int64    `json:"erasures,omitzero"`
	ErasedAt  int64    `json:"erased_at,omitzero"`
	// AcceptsLoss says that the lines may not be the state at that checkpoint.
	AcceptsLoss bool `json:"accepts_loss,omitzero"`
}

// Digest returns that of the checkpoint.
func (h *Header) Digest() form.Digest { return form.Digest{Keys: h.Keys, Sum: h.Sum} }

type clockLine struct {
	Now             instant    `json:"clock"`
	Closed          instant    `json:"closed,omitzero"`
	Newest          instant    `json:"newest,omitzero"`
	LastRecord      instant    `json:"last_record,omitzero"`
	NowAtLastRecord instant    `json:"clock_at_last_record,omitzero"`
	LastTimestamp   instant    `json:"last_timestamp,omitzero"`
	LastTimer       instant    `json:"last_timer,omitzero"`
	SetBy           form.Place `json:"set_by,omitzero"`
	HasIdled        bool       `json:"has_idled,omitzero"`
	Drain           form.Drain `json:"drain,omitzero"`
	Shard           *int       `json:"shard,omitzero"`
}

type positionLine struct {
	Topic     string  `json:"input"`
	Partition *int32  `json:"partition"`
	Offset    *int64  `json:"offset"`
	TopicID   string  `json:"topic_id,omitzero"`
	Newest    instant `json:"newest,omitzero"`
	HasTimes  bool    `json:"has_times,omitzero"`
}

type shapeLine struct {
	Window text    `json:"window"`
	Shape  string  `json:"shape"`
	Closed instant `json:"closed,omitzero"`
	Shard  *int    `json:"shard,omitzero"`
}

// entryLine is only read. AppendEntry writes it, since package json would change the bytes of a value.
type entryLine struct {
	Table    *text           `json:"table"`
	Window   *text           `json:"window"`
	Timer    *text           `json:"timer"`
	Key      *key            `json:"key"`
	Shard    *int            `json:"shard"`
	Start    instant         `json:"start"`
	Due      instant         `json:"due"`
	IsByWall bool            `json:"wall_clock"`
	IsOff    bool            `json:"off"`
	Value    json.RawMessage `json:"value"`
	Text     *string         `json:"text"`
	Base64   []byte          `json:"base64"`
}

type endLine struct {
	IsEnd bool `json:"end"`
}
