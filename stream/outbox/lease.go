package outbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// errLeaseLost ends the session of a relay whose lease another one has taken.
var errLeaseLost = errors.New("another relay has the lease")

// checkLease returns an error unless the tables of the lease can be used. If a relay starts with only the table of rows, the error ends
// Run, so that the deploy fails and rows do not pile up unnoticed. In any other case a migration or a restore may be under way.
func (r *relay) checkLease(ctx context.Context) error {
	found, err := r.tables.findUsable(ctx)
	if err != nil {
		return fmt.Errorf("look for the tables of the lease: %w", err)
	}
	r.status.HasLease = found.lease
	if found.lease {
		return nil
	}
	err = fmt.Errorf("the relay cannot use the tables %[1]s_relays and %[1]s_lease; %s", r.config.Name, schemaRemedy)
	if found.rows && r.isStarting {
		return fmt.Errorf("%w: %v", stream.ErrInvalidConfig, err)
	}
	return err
}

// beat stores this relay's claim, and reads those of the others. It returns errLeaseLost if this relay has just lost the lease.
func (r *relay) beat(ctx context.Context) error {
	began := time.Now()
	r.membership.self.beat++
	r.membership.self.lists = r.held.claim()
	if err := r.tables.storeMember(ctx, &r.membership.self); err != nil {
		return fmt.Errorf("renew the lease: %w", err)
	}
	members, holder, err := r.tables.readMembers(ctx)
	if err != nil {
		return fmt.Errorf("read the lease: %w", err)
	}
	r.membership.update(began, members)
	r.membership.holder = holder
	if r.status.Leader && holder != r.membership.self.relay {
		return r.stepDown()
	}
	return nil
}

func (r *relay) nextBeat() time.Time { return r.membership.lookedAt.Add(beatInterval) }

// keepAlive beats if that is due. Every loop that can take long calls it. A relay that hangs elsewhere is meant to lose the lease.
func (r *relay) keepAlive(ctx context.Context) error {
	if time.Now().Before(r.nextBeat()) {
		return nil
	}
	return r.beat(ctx)
}

func (r *relay) stepDown() error {
	r.logger.Info("outbox: another relay has taken the lease; standing by")
	r.status.Leader = false
	r.report()
	return errLeaseLost
}

// confirmLease checks that this relay still holds the lease, and steps down if not. Call it before committing a list. If a peer has
// another engine, confirmLease also writes the list into the lease, since such a successor cannot see whether the commit has happened.
// Without such a peer, a read is enough.
func (r *relay) confirmLease(ctx context.Context, l list) (err error) {
	if err := r.keepAlive(ctx); err != nil {
		return err
	}
	var holds bool
	if r.membership.has(r.membership.vouches) {
		holds, err = r.tables.announceList(ctx, r.membership.self.relay, l)
	} else {
		holds, err = r.tables.holdsLease(ctx, r.membership.self.relay)
	}
	if err != nil {
		return fmt.Errorf("confirm the lease: %w", err)
	}
	if !holds {
		return r.stepDown()
	}
	return nil
}

// withdrawList undoes confirmLease after a refusal. The next list has the same number, and would vouch for the rows of this one.
func (r *relay) withdrawList(ctx context.Context, l list) error {
	if err := r.tables.withdrawList(ctx, l); err != nil {
		return fmt.Errorf("take a list out of the lease: %w", err)
	}
	return nil
}

// awaitLease stands by until this relay holds the lease.
func (r *relay) awaitLease(ctx context.Context) error {
	for hasWaited := false; ; hasWaited = true {
		if err := r.tryLease(ctx); err != nil {
			return err
		}
		r.isStarting = false
		if r.membership.holder == r.membership.self.relay {
			if hasWaited {
				r.logger.Info("outbox: this relay has taken the lease")
			}
			return nil
		}
		if err := r.refreshClaim(ctx); err != nil {
			return err
		}
		if err := r.noteProgress(ctx); err != nil {
			return err
		}
		r.idle(ctx, r.nextBeat(), nil)
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// tryLease beats, and takes the lease if it may.
func (r *relay) tryLease(ctx context.Context) error {
	if err := r.beat(ctx); err != nil || r.membership.holder == r.membership.self.relay {
		return err
	}
	if holder := r.membership.peers[r.membership.holder]; holder != nil && (holder.isAlive() || holder.session != 0) {
		isOwn, err := r.mayBeOwn(ctx, holder)
		if err == nil && isOwn {
			err = r.succeed(ctx, holder)
		}
		if err != nil || holder.isAlive() {
			return err
		}
	}
	if err := r.tables.passLease(ctx, r.membership.holder, r.membership.self.relay); err != nil {
		return fmt.Errorf("take the lease: %w", err)
	}
	return r.beat(ctx)
}

// succeed takes the place of a holder that mayBeOwn has accepted. It limits the holder's claim to the lists that this engine has.
// That is stored before the lease passes, since a later start, should this one be killed, could no longer tell the holder from the
// relay of a copy. The rows of its last round would then wait for Config.Grace, behind newer rows.
func (r *relay) succeed(ctx context.Context, holder *peer) error {
	if holder.session != 0 && !holder.sharesEngine(&r.membership.self) {
		if err := r.tables.closeClaim(ctx, &holder.member, r.held.claim()); err != nil {
			return fmt.Errorf("close the claim of the last leader: %w", err)
		}
	}
	if holder.isAlive() {
		holder.giveUp()
	}
	return nil
}

// mayBeOwn reports whether the holder of the lease may be this instance before its restart. Only waiting could tell a restart from a
// second instance on the same engine. But it is safe to take the lease in both cases, since the engine fences the old producer.
func (r *relay) mayBeOwn(ctx context.Context, holder *peer) (bool, error) {
	if !r.isStarting || holder.engine != r.membership.self.engine {
		return false, nil
	}
	if holder.sharesEngine(&r.membership.self) {
		return true, nil
	}
	// An engine that lacks some of the holder's rows comes from a backup, and the original may still run.
	marks, err := r.tables.lastMarks(ctx)
	if err != nil {
		return false, fmt.Errorf("read the marks: %w", err)
	}
	if err := r.loadLists(ctx); err != nil {
		return false, err
	}
	claim := map[int64]int64{}
	holder.addClaim(claim)
	for session, number := range marks {
		if min(number, claim[session]) > r.held.lastOf(session) {
			return false, nil
		}
	}
	return true, nil
}

// refreshClaim keeps the claim of a standby relay up to date, even if its server is restored. It also notices a closed client. It skips
// the lists while the leader has the same engine: that leader needs no claim, and its new lists would make this relay read all the time.
func (r *relay) refreshClaim(ctx context.Context) error {
	self := &r.membership.self
	end, err := endOfLists(ctx, r.client)
	if err != nil {
		return fmt.Errorf("topic %s: %w", listTopic, err)
	}
	if holder := r.membership.peers[r.membership.holder]; (holder != nil && holder.sharesEngine(self)) || (end == r.held.end && self.session == 0) {
		return nil
	}
	if self.engine, err = r.ensureListTopic(ctx); err != nil {
		return err
	}
	if err := r.loadLists(ctx); err != nil {
		return err
	}
	self.session = 0 // the read has waited for the outcome of its last transaction
	return r.beat(ctx)
}

// forgetGone deletes the rows of the relays that have ended for good.
func (r *relay) forgetGone(ctx context.Context) error {
	for _, p := range r.membership.peers {
		if r.membership.isPresent(p) {
			continue
		}
		if err := r.tables.deleteMember(ctx, &p.member); err != nil {
			return fmt.Errorf("delete an old relay: %w", err)
		}
		delete(r.membership.peers, p.relay)
	}
	return nil
}

// resign gives up the lease so that another relay can try, whose engine or connection may be better.
func (r *relay) resign(ctx context.Context) {
	if r.status.Leader && r.membership.has((*peer).isAlive) && r.tables.passLease(ctx, r.membership.self.relay, 0) == nil {
		r.logger.Warn("outbox: this relay keeps failing, and leaves the lease to another")
		r.status.Leader = false
	}
}

// leave marks this relay as stopped, so that the next relay need not wait for leaseTime. The claim stays for as long as the others expect
// a restart.
func (r *relay) leave(ctx context.Context) {
	if r.membership.self.beat == 0 {
		return
	}
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	r.membership.self.beat = 0
	if !r.isInDoubt { // so the rows of an aborted round need not wait for Config.Grace
		r.membership.self.session = 0
	}
	r.membership.self.lists = r.held.claim()
	_ = r.tables.storeMember(ctx, &r.membership.self) // the others then notice the silence
}
