package outbox

import (
	"math"
	"time"
)

const (
	// beatInterval is how often a relay shows that it lives, and looks at the others.
	beatInterval = 2 * time.Second
	// leaseTime is the silence after which a relay counts as dead.
	leaseTime = 10 * time.Second
)

// member is a call of Run, as its row in the table of relays describes it.
type member struct {
	relay    int64
	beat     int64  // grows while it runs; 0: it has stopped
	engine   string // the id of listTopic, which a restore keeps
	embedded int64  // tells one opening of an engine in the relay's process from all others; 0: the engine is a server

	// These are its claim: the lists that its engine has.
	lists   map[int64]int64 // by session, the number of the last one
	session int64           // may have any number of lists; 0: none
}

// sharesEngine reports whether two relays surely send to one engine. Two embedded engines with one id can be copies of a backup.
func (m *member) sharesEngine(other *member) bool {
	return m.engine == other.engine && (m.embedded == other.embedded || m.embedded == 0 || other.embedded == 0)
}

// peer is another relay, as this one has seen it.
type peer struct {
	member
	silence    time.Duration // since its beat has changed
	isExpected bool          // its engine has lived beside this one, so it may come back after a restart
}

func (p *peer) isAlive() bool { return p.beat != 0 && p.silence < leaseTime }

// membership is one relay's view of all relays of an outbox.
//
// It compares no clocks of different machines, and counts only the time in which this relay has watched. So an outage of the
// database, or a pause of this process, makes no other relay look dead.
type membership struct {
	self     member
	grace    time.Duration
	peers    map[int64]*peer
	holder   int64 // of the lease; 0: none
	lookedAt time.Time
}

// update takes note of the table's rows.
func (r *membership) update(now time.Time, rows []member) {
	isFirstLook := r.lookedAt.IsZero()
	watched := min(now.Sub(r.lookedAt), beatInterval)
	r.lookedAt = now

	before := r.peers
	r.peers = map[int64]*peer{}
	engines := map[string]bool{}
	for _, m := range rows {
		if m.relay == r.self.relay {
			continue
		}
		p := &peer{member: m, isExpected: !isFirstLook}
		if last := before[m.relay]; last != nil && last.beat == m.beat {
			p.silence = last.silence + watched
			p.isExpected = last.isExpected
		}
		r.peers[m.relay] = p
		engines[m.engine] = true
	}
	// An engine that is already in the table does not replace the other engines there: all may have been stopped together. And a new
	// engine cannot tell which of several it replaces, if any.
	if isFirstLook && (engines[r.self.engine] || len(engines) > 1) {
		hasCopies := r.hasCopies()
		for _, p := range r.peers {
			p.isExpected = p.engine != r.self.engine || hasCopies
		}
	}
}

// hasCopies reports whether the table has several openings of an engine with this one's id, as of a backup and its original. The rows
// that two crashes in a row leave look the same.
func (r *membership) hasCopies() bool {
	return r.has(func(p *peer) bool {
		isCopy := func(other *peer) bool { return other.engine == p.engine && !other.sharesEngine(&p.member) }
		return p.engine == r.self.engine && r.has(isCopy)
	})
}

// giveUp treats a peer as gone, unless it beats again.
func (p *peer) giveUp() {
	p.silence = leaseTime
	p.isExpected = false
}

// isPresent reports whether a peer lives, or may be restarting.
func (r *membership) isPresent(p *peer) bool {
	return p.isAlive() || (p.isExpected && p.silence < r.grace)
}

// vouches reports whether the claim of a peer counts. It does not count for a peer with this relay's engine, whose lists this relay reads
// itself.
func (r *membership) vouches(p *peer) bool { return r.isPresent(p) && !p.sharesEngine(&r.self) }

// claims returns, by session, the number of the last list that another engine has.
func (r *membership) claims() map[int64]int64 {
	claims := map[int64]int64{}
	for _, p := range r.peers {
		if r.vouches(p) {
			p.addClaim(claims)
		}
	}
	return claims
}

func (m *member) addClaim(claims map[int64]int64) {
	for session, number := range m.lists {
		claims[session] = max(claims[session], number)
	}
	if m.session != 0 {
		claims[m.session] = math.MaxInt64
	}
}

// has reports whether a peer meets a condition.
func (r *membership) has(condition func(*peer) bool) bool {
	for _, p := range r.peers {
		if condition(p) {
			return true
		}
	}
	return false
}

// awaitsAnEngine reports whether a peer's claim still counts although the peer is not alive, and may never come back.
func (r *membership) awaitsAnEngine() bool {
	return r.has(func(p *peer) bool { return r.vouches(p) && !p.isAlive() })
}
