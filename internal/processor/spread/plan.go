// Package spread decides which instance runs which shard. It has no client and no clock.
//
// At each rebalance of the processor's group, every instance sends a Report, and gets the same Plan. The plan gives each shard an owner
// for now, a target that should own it in the end, and a standby. An instance that has loaded its copies asks for the next rebalance,
// in which it gets the shards whose target it is (KIP-441).
//
// # Invariants
//
//   - A shard leaves its owner only for a warm instance, unless the owner has no inputs or no handlers, and another instance has.
//   - The targets are even, and as many of them as possible are the present owners.
//   - No warm copy is given up before the target and the standby are warm.
//
// Instances of different releases exchange these messages; docs/dev/format.md has their form.
package spread

import (
	"bytes"
	"compress/flate"
	"encoding/json"
	"fmt"
	"io"
	"slices"
)

// Instance is one call of Run.
type Instance struct {
	ID      string `json:"id"` // random
	Address []byte `json:"address,omitempty"`
}

// Report is what an instance says of itself. Its lists have the numbers of shards.
type Report struct {
	Instance
	HasInputs   bool  `json:"has_inputs,omitzero"`
	HasHandlers bool  `json:"has_handlers,omitzero"`
	Cached      []int `json:"cached,omitempty"` // it has a copy, or a part of one
	Warm        []int `json:"warm,omitempty"`   // that copy has caught up
	// These repeat its parts in the last plan, so that any instance can make the next.
	Owner   []int `json:"owner,omitempty"`
	Target  []int `json:"target,omitempty"`
	Standby []int `json:"standby,omitempty"`
}

// Encode returns the user data of the instance's subscription.
func (r Report) Encode() []byte {
	encoded, _ := json.Marshal(r) // it has only numbers and strings
	return encoded
}

// ParseReport undoes Encode.
func ParseReport(encoded []byte) (r Report, _ error) {
	err := json.Unmarshal(encoded, &r)
	return r, err
}

// NoInstance stands for the index of an instance where there is none.
const NoInstance = -1

// Plan says what each instance does.
type Plan struct {
	Instances []Instance `json:"instances"`
	Shards    []Crew     `json:"shards"`
}

// Crew is the instances that have a copy of one shard, as indexes in Plan.Instances.
type Crew struct {
	Owner   int   `json:"owner"`
	Target  int   `json:"target"`
	Standby int   `json:"standby"`          // is not Target, and may be NoInstance
	Spares  []int `json:"spares,omitempty"` // they keep their copies while the others load
}

// Has reports whether an instance should have a copy.
func (c Crew) Has(instance int) bool {
	hasPart := instance == c.Owner || instance == c.Target || instance == c.Standby || slices.Contains(c.Spares, instance)
	return hasPart && instance != NoInstance
}

// IndexOf returns the index of the instance with an ID, or NoInstance.
func (p Plan) IndexOf(id string) int {
	return slices.IndexFunc(p.Instances, func(in Instance) bool { return in.ID == id })
}

// Repeat sets an instance's parts in its report.
func (p Plan) Repeat(r *Report) {
	r.Owner = nil
	r.Target = nil
	r.Standby = nil
	own := p.IndexOf(r.ID)
	if own == NoInstance {
		return
	}
	for shard, crew := range p.Shards {
		if crew.Owner == own {
			r.Owner = append(r.Owner, shard)
		}
		if crew.Target == own {
			r.Target = append(r.Target, shard)
		}
		if crew.Standby == own {
			r.Standby = append(r.Standby, shard)
		}
	}
}

// Encode returns the user data of each assignment. It is compressed, since Kafka stores all assignments in one record.
func (p Plan) Encode() []byte {
	var encoded bytes.Buffer
	compressor, _ := flate.NewWriter(&encoded, flate.DefaultCompression) // the level is valid, and a buffer takes each write
	_ = json.NewEncoder(compressor).Encode(p)
	_ = compressor.Close()
	return encoded.Bytes()
}

// maxPlanBytes is above the JSON for a thousand instances that each keep a copy of a thousand shards.
const maxPlanBytes = 16 << 20

// ParsePlan undoes Encode for a number of shards.
func ParsePlan(encoded []byte, shards int) (p Plan, _ error) {
	text := io.LimitReader(flate.NewReader(bytes.NewReader(encoded)), maxPlanBytes)
	if err := json.NewDecoder(text).Decode(&p); err != nil {
		return Plan{}, fmt.Errorf("the plan of the shards does not decode: %w", err)
	}
	lacksOwner := func(c Crew) bool { return c.Owner < 0 || c.Owner >= len(p.Instances) }
	if len(p.Shards) != shards || slices.ContainsFunc(p.Shards, lacksOwner) {
		return Plan{}, fmt.Errorf("the plan has %d shards, and must have an owner for each of %d", len(p.Shards), shards)
	}
	return p, nil
}
