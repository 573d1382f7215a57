package state_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// member is an instance of a processor with shards.
type member struct {
	*state.Shards
	run     *instance // without a Processor
	address string
	client  stream.Client
}

// startShards runs an instance with the rig's present client and settings.
func (r *rig) startShards(n int, program func(p *state.Processor)) *member {
	s := kit.Must(state.NewShards(r.client, r.config, n, program))(r)
	return &member{Shards: s, run: r.launch(s.Run), address: r.config.Address, client: r.client}
}

// join runs an instance with an address and a client of its own.
func (r *rig) join(address string, n int, program func(p *state.Processor)) *member {
	r.config.Address = address
	r.client = r.connect()
	return r.startShards(n, program)
}

// spread lets the group move the shards.
func (r *rig) spread() { kit.Advance(7 * time.Second) }

func (m *member) catchUp() {
	r := m.run.rig
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
	defer cancel()
	kit.Check(r, m.CatchUp(ctx))
}

// owners returns the address of each shard's owner, as Update tells it.
func (m *member) owners() (addresses []string) {
	r := m.run.rig
	r.Helper()
	for _, p := range m.All() {
		address := m.address
		err := p.Update(r.Context(), func(ctxType, *state.Tx) error { return nil })
		if other, ok := errors.AsType[*state.NotOwnerError](err); ok {
			address, err = other.Address, nil
		}
		kit.Check(r, err)
		addresses = append(addresses, address)
	}
	return addresses
}

func (m *member) wantOwners(sorted string) {
	m.run.rig.Helper()
	kit.Eq(m.run.rig, "the owners", strings.Join(slices.Sorted(slices.Values(m.owners())), ""), sorted)
}

func (m *member) sumOf(key string) (n int64, _ error) {
	err := m.For(key).View(m.run.rig.Context(), func(v *state.View) error {
		n, _ = sums.Get(v, key)
		return nil
	})
	return n, err
}

// wantEach checks the sums of the keys of sendMany.
func (m *member) wantEach(keys int, want int64) {
	r := m.run.rig
	r.Helper()
	for i := range keys {
		key := fmt.Sprint("k", i)
		kit.Eq(r, "the sum of "+key, kit.Must(m.sumOf(key))(r), want)
	}
}

// keyIn returns a key of a shard.
func (m *member) keyIn(shard int) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint("k", i); m.For(key) == m.All()[shard] {
			return key
		}
	}
}

// forwarded calls fn on the first member, and then on each that a NotOwnerError names.
func forwarded(members []*member, fn func(*member) error) (calls int, err error) {
	for next := 0; next >= 0 && calls <= len(members); {
		calls++
		err = fn(members[next])
		other, ok := errors.AsType[*state.NotOwnerError](err)
		next = slices.IndexFunc(members, func(m *member) bool { return ok && m.address == other.Address })
	}
	return calls, err
}
