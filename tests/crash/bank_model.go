package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"

	"github.com/runnelmq/runnel/stream"
)

// A bankModel is what the bank's directory must hold.
type bankModel struct {
	made     bool                // a child was ready, so the topics exist
	reported [bankBranches]int64 // transfers reported as applied
	stats    *LoopStats
}

// onLine records a line of the child.
func (w *bankModel) onLine(k childLine) error {
	switch k.kind {
	case "ready":
		w.made = true
	case "commit":
		w.stats.Commits++
		w.reported[k.partition] = max(w.reported[k.partition], k.offset)
	}
	return nil
}

// onPowerCut does nothing: a power cut must not lose a reported commit.
func (w *bankModel) onPowerCut() {}

// check opens the directory and verifies all balances.
func (w *bankModel) check(dir string, _ *rand.Rand, _ bool) (err error) {
	ctx := context.Background()
	w.stats.Checks++
	eng, err := openKill(dir)
	if err != nil {
		return fmt.Errorf("A1/A2: open: %w", err)
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	infos, err := eng.Admin().Topics(ctx)
	if err != nil {
		return fmt.Errorf("A10: topics: %w", err)
	}
	if len(infos) < len(bankTopics) && !w.made {
		return nil
	}
	w.stats.Transfers = 0
	for b := range int32(bankBranches) {
		if err := w.checkBranch(ctx, eng, b); err != nil {
			return fmt.Errorf("branch %d: %w", b, err)
		}
	}
	return nil
}

func (w *bankModel) checkBranch(ctx context.Context, eng *stream.Engine, b int32) error {
	asked := stream.TopicPartition{
		Topic: bankTransfers, Partition: b,
	}
	checking := stream.TopicPartition{Topic: bankChecking, Partition: b}
	savings := stream.TopicPartition{Topic: bankSavings, Partition: b}
	tps := []stream.TopicPartition{asked, checking, savings}
	ends, err := eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return fmt.Errorf("A1/A2: end: %w", err)
	}
	got, err := readAs(ctx, eng, tps, ends, stream.ReadCommitted)
	if err != nil {
		return err
	}
	for i, r := range got[asked] {
		if want := newTransfer(b, int64(i)+1).value(); string(r.Value) != string(want) || r.Offset != int64(i) {
			return fmt.Errorf("C1: transfer %d reads %q at offset %d", i+1, r.Value, r.Offset)
		}
	}
	made := max(len(got[checking]), len(got[savings]))
	is := newBranch()
	for i := range made {
		if err := is.checkTransfer(int64(i)+1, got[checking], got[savings]); err != nil {
			return err
		}
	}
	w.stats.Records += 2 * made
	w.stats.Transfers += made
	switch {
	case made > len(got[asked]):
		return fmt.Errorf("E5: %d transfers have been made, and %d asked for", made, len(got[asked]))
	case int64(made) < w.reported[b]:
		return fmt.Errorf("D1: %d transfers have been made, %d were said to be", made, w.reported[b])
	}
	w.reported[b] = int64(made)
	at, err := committedOf(ctx, eng, bankGroup, []stream.TopicPartition{asked})
	if err != nil {
		return err
	}
	want := map[stream.TopicPartition]int64{}
	if made > 0 {
		want[asked] = int64(made)
	}
	if !maps.Equal(at, want) {
		return fmt.Errorf("D5: %d transfers have been made, and the group stands at %v", made, at)
	}
	return nil
}

// checkTransfer applies the two balances of transfer n. It checks that the total is unchanged and that they match the
// transfer.
func (is *branch) checkTransfer(n int64, checking, savings []stream.Record) error {
	if n > int64(len(checking)) || n > int64(len(savings)) {
		return fmt.Errorf("D1: there are %d balances of checking and %d of savings accounts, where each transfer leaves one of both", len(checking), len(savings))
	}
	want := *is
	want.apply(newTransfer(checking[0].Partition, n))
	for _, side := range []struct {
		r        *stream.Record
		balances *[bankAccounts]int64
	}{{&checking[n-1], &is.checking}, {&savings[n-1], &is.savings}} {
		account, balance, number, err := parseBalance(side.r)
		if err != nil {
			return err
		}
		if number != n {
			return fmt.Errorf("E5: transfer %d follows %d in %s", number, n-1, side.r.Topic)
		}
		side.balances[account] = balance
	}
	is.applied = n
	if sum := is.sum(); sum != 2*bankAccounts*bankStart {
		return fmt.Errorf("D1: after transfer %d the balances add up to %d, not %d", n, sum, 2*bankAccounts*bankStart)
	}
	if *is != want {
		return fmt.Errorf("D1: after transfer %d the balances are %+v, not %+v", n, *is, want)
	}
	return nil
}

func (is *branch) sum() (sum int64) {
	for i := range bankAccounts {
		sum += is.checking[i] + is.savings[i]
	}
	return sum
}
