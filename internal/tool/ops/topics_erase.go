package ops

import (
	"bytes"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/stream"
)

// EraseKeys runs stream.Erase, and PlanEraseKeys is its dry run. If values are left, they send a result and an error.
var (
	EraseKeys = defineOnBackend("topics.erase", Write, func(ctx context.Context, b backendClient, req EraseRequest, out Out[KeysErased]) error {
		return eraseKeys(ctx, b, req, stream.EraseOptions{}, out)
	})
	PlanEraseKeys = defineOnBackend("topics.erase.plan", ReadAll,
		func(ctx context.Context, b backendClient, req EraseRequest, out Out[KeysErased]) error {
			return eraseKeys(ctx, b, req, stream.EraseOptions{DryRun: true}, out)
		})
)

// EraseRequest names the keys to erase.
type EraseRequest struct {
	Topic string   `json:"topic"`
	Keys  [][]byte `json:"keys"`
	// Arguments has the keys that were given on a command line, and so have passed through a shell.
	Arguments []KeyArgument `json:"arguments,omitzero"`
}

// KeyArgument is a key as a command line has named it.
type KeyArgument struct {
	Text []byte `json:"text"`
	Key  []byte `json:"key"`
}

// KeysErased is the result of EraseKeys; see stream.EraseReport.
type KeysErased struct {
	Topic      string      `json:"topic"`
	Values     int64       `json:"values"`
	Tombstones int         `json:"tombstones"`
	Unknown    []Text      `json:"unknown_keys,omitzero"`
	Deleted    []Text      `json:"deleted_keys,omitzero"`
	Lookalikes []Lookalike `json:"lookalikes,omitzero"`
	Copies     []Text      `json:"copies,omitzero"`
	DryRun     bool        `json:"dry_run,omitzero"`
}

// Lookalike is a key of the topic that the user may have meant, because a shell turns it into the argument that named another key.
type Lookalike struct {
	Key      Text `json:"key"`
	TakenFor Text `json:"taken_for"`
}

func eraseKeys(ctx context.Context, b backendClient, req EraseRequest, o stream.EraseOptions, out Out[KeysErased]) error {
	finder := newLookalikeFinder(req.Arguments)
	hidden.Of(&o).See = finder.see
	report, err := stream.Erase(ctx, b.client, req.Topic, req.Keys, o)
	if err != nil && !errors.Is(err, stream.ErrNotErased) {
		return err
	}
	return errors.Join(err, out.Send(KeysErased{
		Topic: req.Topic, Values: report.Found, Tombstones: report.Tombstones, Unknown: asTexts(report.Unknown),
		Deleted: asTexts(report.Deleted), Lookalikes: finder.lookalikes, Copies: asTexts(report.Copies), DryRun: o.DryRun,
	}))
}

func asTexts[T string | []byte](all []T) (texts []Text) {
	for _, one := range all {
		texts = append(texts, Text(one))
	}
	return texts
}

// lookalikeFinder finds the keys of a topic that an argument may have been meant for. The command prints an unusual key in a shell's
// quotes. If that is pasted into a shell, the shell removes the quotes, and cuts the key at its first zero byte, which no argument can
// hold. So $'a\x00b' arrives as a, and only the topic's keys show that it may have been something else.
type lookalikeFinder struct {
	keyOf      map[string][]byte // by the text of each argument that has no lookalike yet
	lookalikes []Lookalike
}

func newLookalikeFinder(arguments []KeyArgument) *lookalikeFinder {
	f := &lookalikeFinder{keyOf: map[string][]byte{}}
	for _, a := range arguments {
		f.keyOf[string(a.Text)] = a.Key
	}
	return f
}

// see checks the key of a record against the arguments. A tombstone counts too, since a command is often repeated after the right key
// has been erased.
func (f *lookalikeFinder) see(key []byte) {
	pasted, _, _ := bytes.Cut(key, []byte{0})
	if takenFor, isArgument := f.keyOf[string(pasted)]; isArgument && !bytes.Equal(key, takenFor) {
		f.lookalikes = append(f.lookalikes, Lookalike{Text(key), Text(takenFor)})
		delete(f.keyOf, string(pasted))
	}
}
