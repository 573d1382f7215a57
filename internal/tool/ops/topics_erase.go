package ops

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/stream"
)

// EraseKeys runs stream.Erase, and PlanEraseKeys is its dry run. The dry run is a separate operation, so that an older program cannot
// mistake it for a real erase.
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
	// Reports asks for a result even if values are left. A program of release 5 refuses it, and
	// the command of that release does not set it.
	Reports bool `json:"reports,omitzero"`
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
	hasReport := req.Reports && errors.Is(err, stream.ErrNotErased)
	if err != nil && !hasReport {
		return err
	}
	if !req.Reports { // an older command ignores these fields of the result
		for _, key := range slices.Concat(report.Unknown, report.Deleted) {
			out.Notef("key %q has no value in %s; if you expected one, check its spelling", key, req.Topic)
		}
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

// Erase runs EraseKeys or PlanEraseKeys. If the running program is too old to check the keys, Erase checks them in this process. It
// may return a result together with an error.
func Erase(ctx context.Context, t *Target, req EraseRequest, dryRun bool) (result KeysErased, _ error) {
	op := EraseKeys
	if dryRun {
		op = PlanEraseKeys
	}
	req.Reports = true
	err := op.Run(ctx, t, req, func(r KeysErased) error {
		result = r
		return nil
	})
	switch isOlder := t.client == nil && errors.Is(err, stream.ErrUnsupported); {
	case isOlder && dryRun:
		return result, fmt.Errorf("%w: the running program is of an older release, which has no dry run of erase; nothing is erased",
			stream.ErrUnsupported)
	case isOlder:
		return eraseInOlderProgram(ctx, t, req)
	}
	return result, err
}

// eraseInOlderProgram reads the topic through the socket to check the keys, and then sends the request that release 5 knows.
func eraseInOlderProgram(ctx context.Context, t *Target, req EraseRequest) (result KeysErased, _ error) {
	finder := newLookalikeFinder(req.Arguments)
	hasValue := map[string]bool{}
	hasRecord := map[string]bool{}
	for _, key := range req.Keys {
		hasValue[string(key)] = false
	}
	err := Consume.Run(ctx, t, ConsumeRequest{Topic: req.Topic}, func(records []Record) error {
		for _, r := range records {
			if r.Key == nil {
				continue
			}
			finder.see(r.Key)
			if had, isWanted := hasValue[string(r.Key)]; isWanted {
				hasValue[string(r.Key)] = had || r.Value != nil
				hasRecord[string(r.Key)] = true
			}
		}
		return nil
	})
	if err != nil {
		return result, err
	}
	result = KeysErased{Topic: req.Topic, Lookalikes: finder.lookalikes}
	for _, key := range req.Keys {
		if !hasRecord[string(key)] {
			result.Unknown = append(result.Unknown, Text(key))
		} else if !hasValue[string(key)] {
			result.Deleted = append(result.Deleted, Text(key))
		}
	}
	result.Copies = []Text{"places that the running program is too old to name"}
	err = EraseKeys.Run(ctx, t, EraseRequest{Topic: req.Topic, Keys: req.Keys}, func(r KeysErased) error {
		result.Values = r.Values
		result.Tombstones = r.Tombstones
		return nil
	})
	return result, err
}
