package group

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A history is a sequential run of several players in one group.
type history struct {
	*fixture
	r       *rand.Rand
	l       *ledger
	players []*player
	paused  map[*player]time.Time
	settled int32 // the last generation that has its assignment
	// When the current phase of the generation started.
	state  State
	number int32
	since  time.Time
	alone  time.Time             // when no call was waiting in it
	owner  [modelPartitions]past // the last committer
	trace  []string
	counts map[string]int
}

// The coordinator matches a model of the protocol at every step of random histories. Dynamic and static members
// join, commit, pause, crash, leave and return, and the coordinator restarts. Once all members behave, the group ends
// up stable or empty (E1, E2, E6).
func TestHistories(t *testing.T) {
	start := kit.Seed(t)
	counts := map[string]int{}
	for s := start; s < start+uint64(histories()) && !t.Failed(); s++ {
		bubble(t, Options{InitialDelay: time.Duration(s%2) * 3 * time.Second}, func(b *fixture) {
			h := newHistory(b, s, counts)
			if err := h.run(); err != nil {
				for _, line := range h.trace[max(0, len(h.trace)-40):] {
					b.Log(line)
				}
				b.Fatalf("seed %d: %v", s, err)
			}
		})
	}
	t.Log(counts)
	if histories() < 500 {
		return // a few histories need not reach every case
	}
	for what, least := range map[string]int{
		"generation": 3, "restart": 1, "accepted": 10, "refused": 10,
	} {
		if n := counts[what]; n <= least*histories()/2 && !t.Failed() {
			t.Errorf("%s: only %d", what, n)
		}
	}
}

func newHistory(b *fixture, seed uint64, counts map[string]int) *history {
	h := &history{
		fixture: b, r: rand.New(rand.NewPCG(seed, 7)), paused: map[*player]time.Time{}, since: time.Now(), counts: counts,
		settled: -1,
	}
	h.l = newLedger(func() *Coordinator { return b.c })
	h.l.commits = h.committed
	for i := range 2 + h.r.IntN(4) {
		h.players = append(h.players, newPlayer(h.l, h.r, i))
	}
	return h
}

func (h *history) note(format string, args ...any) {
	h.trace = append(h.trace, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

func (h *history) run() error {
	for range 250 {
		if err := h.step(); err != nil {
			return err
		}
	}
	if err := h.converge(); err != nil {
		return err
	}
	h.c.Close()
	synctest.Wait()
	return h.l.answered()
}

func (h *history) step() error {
	p := h.players[h.r.IntN(len(h.players))]
	awake := !time.Now().Before(h.paused[p])
	switch n := h.r.IntN(100); {
	case n < 50 && awake:
		h.note("%s steps", p.name)
		p.step()
	case n < 65 && awake && p.had.Generation > 0:
		if err := h.commit(&p.had); err != nil {
			return err
		}
	case n < 72:
		if x := h.l.anyPast(h.r); x.Generation > 0 {
			if err := h.commit(&x); err != nil {
				return err
			}
		}
	case n < 78 && awake:
		h.note("%s orphans", p.name)
		p.misbehave()
	case n < 80:
		h.paused[p] = time.Now().Add(time.Duration(h.r.IntN(30)) * time.Second)
	case n < 81:
		if err := h.restartProcess(); err != nil {
			return err
		}
	case n < 98:
		time.Sleep(time.Duration(h.r.IntN(1500)) * time.Millisecond)
	default:
		time.Sleep(time.Duration(h.r.IntN(20000)) * time.Millisecond)
	}
	return h.check()
}

// check compares the group with the model.
func (h *history) check() error {
	d := h.describe()
	h.note("%v %d of %d, leader %s", d.State, d.Generation, len(d.Members), d.Leader)
	if d.Generation < h.number {
		return fmt.Errorf("generation %d after %d", d.Generation, h.number)
	}
	if d.State != h.state || d.Generation != h.number {
		h.counts["generation"] += int(d.Generation - h.number)
		h.onPhase(&d)
	}
	if d.State == Stable && d.Generation > h.settled {
		h.settled = d.Generation
	}
	if d.State != PreparingRebalance && d.State != CompletingRebalance {
		return h.l.err()
	}
	waits, awaited, patience := false, d.State == CompletingRebalance, time.Duration(0)
	for _, m := range d.Members {
		waits = waits || m.Waiting
		awaited = awaited || !m.Waiting && m.InstanceID == ""
	}
	if !waits {
		h.alone = time.Now()
	}
	for _, p := range h.players {
		patience = max(patience, p.req.RebalanceTimeout)
	}
	// Static members may take any time while no other member waits.
	if took := time.Since(h.since); awaited && took > patience+moment {
		return fmt.Errorf("E6: %v of generation %d has taken %v, and may take %v", d.State, d.Generation, took, patience)
	}
	if took := time.Since(h.alone); waits && took > patience+moment {
		return fmt.Errorf("E6: a member has waited for %v, and may wait for %v", took, patience)
	}
	return h.l.err()
}

// onPhase is called when the group enters a phase of a generation.
func (h *history) onPhase(d *Description) {
	h.state, h.number = d.State, d.Generation
	h.since, h.alone = time.Now(), time.Now()
}

// restartProcess ends the process and starts the next one.
func (h *history) restartProcess() error {
	how := []stop{inOrder, kill, power}[h.r.IntN(3)]
	h.note("%s", how)
	h.counts["restart"]++
	h.restart(how)
	for _, p := range h.players {
		if p.phase == playerJoining || p.phase == playerSyncing {
			p.reset(false) // the answer is lost
		}
	}
	d := h.describe()
	if d.Generation < h.settled {
		return fmt.Errorf("generation %d after %d was stable", d.Generation, h.settled)
	}
	// A generation that did not come to an assignment may come again.
	h.onPhase(&d)
	h.l.mu.Lock()
	defer h.l.mu.Unlock()
	for g := range h.l.mu.leaders {
		if g > h.settled {
			delete(h.l.mu.leaders, g)
		}
	}
	return nil
}

// commit commits as a current or former member and checks the response.
func (h *history) commit(x *past) error {
	if err := h.check(); err != nil {
		return err
	}
	why, want := h.expected(x)
	_, err := h.l.commit(x, h.r)
	h.note("%s commits for %d: %v", x.player, x.Generation, err)
	if want == nil && err != nil || want != nil && !errors.Is(err, want) {
		return fmt.Errorf("E2: %s commits for generation %d: %v, want %v: %s", x.player, x.Generation, err, want, why)
	}
	if err == nil {
		h.counts["accepted"]++
	} else {
		h.counts["refused"]++
	}
	return nil
}

// expected returns the right response to a commit.
func (h *history) expected(x *past) (why string, err error) {
	d := h.describe()
	there, instance := false, false
	for _, m := range d.Members {
		there = there || m.ID == x.MemberID
		instance = instance || m.InstanceID == x.InstanceID && x.InstanceID != ""
	}
	switch {
	case !there && instance:
		return "another member has its instance id", kafka.ErrFencedInstance
	case !there:
		return "it is not in the group", kafka.ErrUnknownMember
	case x.Generation != d.Generation:
		return fmt.Sprintf("the group is in %d", d.Generation), kafka.ErrIllegalGeneration
	case d.State == CompletingRebalance:
		return "the generation has no assignment yet", kafka.ErrRebalance
	}
	return "it is of the generation", nil
}

// committed checks an accepted commit: a partition has one owner per generation, and generations never go back.
func (h *history) committed(partition int, x *past) {
	last := h.owner[partition]
	if x.Generation < last.Generation || x.Generation == last.Generation && last.player != "" && x.player != last.player {
		h.l.mu.Lock()
		defer h.l.mu.Unlock()
		h.l.violated("E1: partition %d: %s commits for generation %d after %s for %d",
			partition, x.player, x.Generation, last.player, last.Generation)
	}
	h.owner[partition] = *x
}

// converge makes all players follow the protocol until the group is stable, and then leave.
func (h *history) converge() error {
	end := time.Now().Add(3 * time.Minute)
	for {
		for _, p := range h.players {
			p.step()
			synctest.Wait()
		}
		if err := h.check(); err != nil {
			return err
		}
		d := h.describe()
		in := 0
		for _, p := range h.players {
			if p.phase == playerIn && p.number == d.Generation &&
				slices.ContainsFunc(d.Members, func(m MemberDescription) bool { return m.ID == p.req.MemberID }) {
				in++
			}
		}
		if in == len(h.players) && d.State == Stable && len(d.Members) == in {
			break
		}
		if time.Now().After(end) {
			return fmt.Errorf("E6: %v of %d members, %d are in", d.State, len(d.Members), in)
		}
		time.Sleep(500 * time.Millisecond)
	}
	for _, p := range h.players {
		if err := h.commit(&p.had); err != nil {
			return err
		}
	}
	for _, p := range h.players {
		if err := h.c.Leave(groupName, p.req.MemberID, p.req.InstanceID); err != nil {
			return err
		}
	}
	kit.Advance(time.Minute) // ids that were given out are awaited too
	if d := h.describe(); d.State != Empty || len(d.Members) > 0 {
		return fmt.Errorf("%+v", d)
	}
	return nil
}

// A lockInput is a commit in a partition; its output is whether it was accepted.
type lockInput struct {
	partition  int
	generation int32
	player     string
}

// ownerModel models the commits in a partition. Each generation has one owner, which never commits after a later owner
// has.
var ownerModel = porcupine.Model{
	Partition: func(ops []porcupine.Operation) [][]porcupine.Operation {
		parts := make([][]porcupine.Operation, modelPartitions)
		for _, op := range ops {
			p := op.Input.(lockInput).partition
			parts[p] = append(parts[p], op)
		}
		return parts
	},
	Init: func() any { return lockInput{} },
	Step: func(state, input, output any) (bool, any) {
		s, in := state.(lockInput), input.(lockInput)
		if !output.(bool) {
			return true, s
		}
		return in.generation > s.generation || in.generation == s.generation && in.player == s.player, in
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v: %v", input, output) },
}

// With concurrent members, a partition accepts commits from one member per generation, and their periods do not overlap
// (E1).
func TestPartitionsHaveOneOwner(t *testing.T) {
	start := kit.Seed(t)
	ops, accepted := 0, 0
	isEnough := func() bool { return histories() == 1 || min(accepted, ops-accepted) >= histories()*2 }
	// The scheduler decides how many commits a history has. If there are too few, up to twice as many histories follow.
	for n := 0; n < histories()*3 && !t.Failed(); n++ {
		if n >= histories() && isEnough() {
			break
		}
		s := start + uint64(n)
		bubble(t, Options{}, func(b *fixture) {
			h := &lockHistory{b: b, l: newLedger(func() *Coordinator { return b.c })}
			if err := h.run(s); err != nil {
				b.Fatalf("seed %d: %v", s, err)
			}
			if !porcupine.CheckOperations(ownerModel, h.ops) {
				for _, op := range h.ops {
					b.Logf("%d-%d %s", op.Call, op.Return, ownerModel.DescribeOperation(op.Input, op.Output))
				}
				b.Fatalf("seed %d: E1: a partition had two owners", s)
			}
			for _, op := range h.ops {
				if op.Output.(bool) {
					accepted++
				}
			}
			ops += len(h.ops)
		})
	}
	t.Logf("%d commits, %d accepted", ops, accepted)
	if !isEnough() && !t.Failed() {
		t.Error("too few to prove anything")
	}
}

// A lockHistory is a run of concurrent players.
type lockHistory struct {
	b     *fixture
	l     *ledger
	clock atomic.Int64
	mu    sync.Mutex
	ops   []porcupine.Operation
}

func (h *lockHistory) run(seed uint64) error {
	r := rand.New(rand.NewPCG(seed, 8))
	var wg sync.WaitGroup
	for i := range 3 + r.IntN(3) {
		own := rand.New(rand.NewPCG(seed, uint64(100+i)))
		p := newPlayer(h.l, own, i)
		wg.Go(func() { h.play(i, p, own) })
	}
	wg.Wait()
	h.b.c.Close()
	synctest.Wait()
	if err := h.l.answered(); err != nil {
		return err
	}
	return h.l.err()
}

func (h *lockHistory) play(client int, p *player, r *rand.Rand) {
	for range 100 {
		switch n := r.IntN(100); {
		case n < 45:
			p.step()
		case n < 75:
			h.commit(client, &p.had, r)
		case n < 85:
			if x := h.l.anyPast(r); x.Generation > 0 {
				h.commit(client, &x, r)
			}
		case n < 88:
			p.misbehave()
		case n < 99:
			time.Sleep(time.Duration(r.IntN(3)) * moment)
		default:
			time.Sleep(time.Duration(r.IntN(10)) * time.Second)
		}
	}
}

// anyPast returns an identity that some player has had.
func (l *ledger) anyPast(r *rand.Rand) (x past) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.mu.past); n > 0 {
		x = l.mu.past[r.IntN(n)]
	}
	return x
}

func (h *lockHistory) commit(client int, x *past, r *rand.Rand) {
	call := h.clock.Add(1)
	partition, err := h.l.commit(x, r)
	if partition < 0 {
		return
	}
	op := porcupine.Operation{ClientId: client, Call: call, Return: h.clock.Add(1), Output: err == nil,
		Input: lockInput{partition: partition, generation: x.Generation, player: x.player}}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, op)
}

const modelPartitions = 4

// A ledger is the state that the players of a history share.
type ledger struct {
	c       func() *Coordinator
	commits func(partition int, by *past) // if set, called for every accepted commit
	mu      struct {
		sync.Mutex
		leaders map[int32]string // of generations
		sent    map[int32]int    // assignments that leaders have sent for a generation
		chosen  map[int32]int    // the one that the first member got
		given   map[string][]int // partitions, by their encoding
		calls   []*atomic.Int32  // how often each Join and Sync was answered
		wrong   error            // the first violation
		past    []past           // identities of current and former members
	}
}

// A past is an identity that a player has had.
type past struct {
	Identity
	player string
	owns   []int
}

func newLedger(c func() *Coordinator) *ledger {
	l := &ledger{c: c}
	l.mu.leaders, l.mu.sent, l.mu.chosen = map[int32]string{}, map[int32]int{}, map[int32]int{}
	l.mu.given = map[string][]int{}
	return l
}

// violated records that something is wrong; l.mu is held.
func (l *ledger) violated(format string, args ...any) {
	if l.mu.wrong == nil {
		l.mu.wrong = fmt.Errorf(format, args...)
	}
}

func (l *ledger) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.wrong
}

// expect returns a counter for a call that is to be answered once.
func (l *ledger) expect() *atomic.Int32 {
	n := new(atomic.Int32)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.calls = append(l.mu.calls, n)
	return n
}

// answered checks that every call has been answered, once.
func (l *ledger) answered() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, n := range l.mu.calls {
		if n := n.Load(); n != 1 {
			return fmt.Errorf("call %d of %d was answered %d times", i, len(l.mu.calls), n)
		}
	}
	return nil
}

type playerPhase int

const (
	playerOut playerPhase = iota // has to join
	playerJoining
	playerJoined // has to ask for its assignment
	playerSyncing
	playerIn
)

// A player simulates a client that sometimes misbehaves. It belongs to one goroutine.
type player struct {
	l      *ledger
	r      *rand.Rand
	name   string
	req    JoinRequest
	phase  playerPhase
	number int32 // the generation that it has joined
	leads  bool
	shares map[string][]byte // as the leader has made them
	had    past              // what it works on: of the last generation whose assignment it has got
	// attempt distinguishes responses to the last call from earlier ones.
	attempt int
	got     struct {
		sync.Mutex
		attempt int
		joined  *Joined
		synced  *Synced
	}
}

func newPlayer(l *ledger, r *rand.Rand, i int) *player {
	p := &player{l: l, r: r, name: fmt.Sprintf("p%d", i), number: -1}
	p.req = JoinRequest{Group: groupName, ClientID: p.name, ProtocolType: ConsumerProtocol,
		SessionTimeout: time.Duration(6+r.IntN(10)) * time.Second, RebalanceTimeout: time.Duration(5+r.IntN(15)) * time.Second}
	if r.IntN(3) == 0 {
		p.req.InstanceID = "i" + p.name
	}
	p.req.RequireMemberID = r.IntN(2) == 0
	p.subscribe()
	p.reset(true)
	return p
}

// subscribe makes the player say its name and something else.
func (p *player) subscribe() {
	p.req.Protocols = []Protocol{{"range", fmt.Appendf(nil, "%s %d", p.name, p.r.IntN(3))}}
}

// reset makes the player begin anew, forgetting its member id or not.
func (p *player) reset(forget bool) {
	p.phase = playerOut
	p.attempt++ // ignore outstanding responses
	if forget {
		p.req.MemberID, p.number, p.had = "", -1, past{}
	}
}

func (p *player) identity() Identity {
	return Identity{Group: groupName, MemberID: p.req.MemberID, InstanceID: p.req.InstanceID, Generation: p.number}
}

// remember saves an identity, to be tried again later.
func (p *player) remember(x past) {
	p.l.mu.Lock()
	defer p.l.mu.Unlock()
	if p.l.mu.past = append(p.l.mu.past, x); len(p.l.mu.past) > 20 {
		p.l.mu.past = slices.Delete(p.l.mu.past, 0, 1)
	}
}

// step does the next thing that a client would.
func (p *player) step() {
	switch p.phase {
	case playerOut:
		p.join()
	case playerJoining:
		p.onJoined()
	case playerJoined:
		p.sync()
	case playerSyncing:
		p.onSynced()
	case playerIn:
		p.handleError(p.l.c().Heartbeat(p.identity()))
	}
}

func (p *player) begin(phase playerPhase) (attempt int, n *atomic.Int32) {
	p.attempt++
	p.phase = phase
	return p.attempt, p.l.expect()
}

func (p *player) join() {
	attempt, n := p.begin(playerJoining)
	id := p.l.c().Join(p.req, func(j Joined) {
		n.Add(1)
		p.got.Lock()
		defer p.got.Unlock()
		if p.got.attempt <= attempt {
			p.got.attempt, p.got.joined, p.got.synced = attempt, &j, nil
		}
	})
	if id != "" {
		p.req.MemberID = id
	}
}

// answer takes the answer to the last call, if it is there.
func (p *player) answer() (j *Joined, s *Synced) {
	p.got.Lock()
	defer p.got.Unlock()
	if p.got.attempt == p.attempt {
		j, s = p.got.joined, p.got.synced
		p.got.joined, p.got.synced = nil, nil
	}
	return j, s
}

func (p *player) onJoined() {
	j, _ := p.answer()
	if j == nil {
		return
	}
	if j.Err != nil {
		if errors.Is(j.Err, kafka.ErrMemberIDRequired) {
			p.req.MemberID = j.MemberID
		}
		p.handleError(j.Err)
		return
	}
	p.req.MemberID, p.number, p.phase = j.MemberID, j.Generation, playerJoined
	p.leads = j.Leader == j.MemberID
	p.remember(past{Identity: p.identity(), player: p.name})
	p.l.mu.Lock()
	defer p.l.mu.Unlock()
	if p.leads != (len(j.Members) > 0) {
		p.l.violated("%s: leader is %s, told of %d members", p.name, j.Leader, len(j.Members))
	}
	if !p.leads {
		return
	}
	if was, ok := p.l.mu.leaders[p.number]; ok && was != p.name {
		p.l.violated("generation %d has leaders %s and %s", p.number, was, p.name)
	}
	p.l.mu.leaders[p.number] = p.name
	p.shares = nil
	if !j.SkipAssignment {
		p.shares = p.l.assign(j, p.r)
	}
}

// assign makes an assignment; l.mu is held.
func (l *ledger) assign(j *Joined, r *rand.Rand) map[string][]byte {
	l.mu.sent[j.Generation]++
	owners := make([]int, modelPartitions)
	for i := range owners {
		owners[i] = r.IntN(len(j.Members))
	}
	shares := map[string][]byte{}
	for i, m := range j.Members {
		name, _, _ := strings.Cut(string(m.Metadata), " ")
		says := fmt.Sprintf("%d/%d/%s", j.Generation, l.mu.sent[j.Generation], name)
		shares[m.ID] = []byte(says)
		for partition, o := range owners {
			if o == i {
				l.mu.given[says] = append(l.mu.given[says], partition)
			}
		}
	}
	return shares
}

func (p *player) sync() {
	r := SyncRequest{Identity: p.identity()}
	if p.leads {
		r.Assignments = p.shares
	}
	attempt, n := p.begin(playerSyncing)
	p.l.c().Sync(r, func(s Synced) {
		n.Add(1)
		p.got.Lock()
		defer p.got.Unlock()
		if p.got.attempt <= attempt {
			p.got.attempt, p.got.joined, p.got.synced = attempt, nil, &s
		}
	})
}

func (p *player) onSynced() {
	_, s := p.answer()
	if s == nil {
		return
	}
	if s.Err != nil {
		p.handleError(s.Err)
		return
	}
	p.phase = playerIn
	var generation int32
	var n int
	var name string
	_, err := fmt.Sscanf(string(s.Assignment), "%d/%d/%s", &generation, &n, &name)
	p.l.mu.Lock()
	if err != nil || generation != p.number || name != p.name {
		p.l.violated("%s of generation %d got %q", p.name, p.number, s.Assignment)
	}
	if was, ok := p.l.mu.chosen[p.number]; ok && was != n {
		p.l.violated("members of generation %d got parts of two assignments, %d and %d", p.number, was, n)
	}
	p.l.mu.chosen[p.number] = n
	owns := p.l.mu.given[string(s.Assignment)]
	p.l.mu.Unlock()
	p.had = past{Identity: p.identity(), player: p.name, owns: owns}
	p.remember(p.had)
}

// handleError reacts to an error as clients do.
func (p *player) handleError(err error) {
	switch {
	case err == nil:
	case errors.Is(err, kafka.ErrRebalance), errors.Is(err, kafka.ErrMemberIDRequired), errors.Is(err, kafka.ErrClosed):
		p.reset(false)
	case errors.Is(err, kafka.ErrUnknownMember), errors.Is(err, kafka.ErrIllegalGeneration),
		errors.Is(err, kafka.ErrFencedInstance):
		p.reset(true)
	default:
		p.l.mu.Lock()
		defer p.l.mu.Unlock()
		p.l.violated("%s: %v", p.name, err)
	}
}

// commit commits something of what x owns, and says in which partition; -1: it owns nothing.
func (l *ledger) commit(x *past, r *rand.Rand) (partition int, err error) {
	partition = -1
	if len(x.owns) > 0 {
		partition = x.owns[r.IntN(len(x.owns))]
	}
	return partition, l.c().Fence(x.Identity, nil, func() error {
		if l.commits != nil && partition >= 0 {
			l.commits(partition, x)
		}
		return nil
	})
}

// leave closes the member cleanly.
func (p *player) leave() {
	if id := p.req.MemberID; id != "" {
		_ = p.l.c().Leave(groupName, id, p.req.InstanceID) // it may be out already
	}
	p.reset(true)
}

// misbehave does what a client should not do, but may.
func (p *player) misbehave() {
	switch p.r.IntN(4) {
	case 0: // the request is sent again
		switch p.phase {
		case playerJoining:
			p.join()
		case playerSyncing:
			p.sync()
		}
	case 1:
		p.leave()
	case 2:
		p.reset(true)
	case 3: // it subscribes to something else
		p.subscribe()
		if p.phase == playerIn {
			p.join()
		}
	}
}
