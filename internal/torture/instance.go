package torture

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/stream/wire"
)

// Instance is one start of the service.
type Instance struct {
	// Addr is the bootstrap address of this instance.
	Addr string
	// Dial connects to the same broker in memory.
	Dial wire.DialFunc
	// IsSecond says that the instance has been started beside another.
	IsSecond bool
	// Stopping ends when a deploy tells the instance to stop, or else just after the context of Service.Run.
	Stopping context.Context
	// Dependencies has the address of this instance's proxy for each name.
	Dependencies map[string]string

	taps   map[string]*tap // by dependency
	run    *run
	number int             // from 1
	ctx    context.Context // ends at the crash
	cancel context.CancelFunc
	signal context.CancelFunc // ends Stopping
	steps  sync.WaitGroup     // those that have begun before the crash

	// run.mu guards these.
	members      map[member]bool
	txnIDs       map[string]bool
	hasConnected bool
	hasJoined    bool // it has asked to join a group
	isPaused     bool
	isStopping   bool          // a deploy has told it to
	hasReturned  bool          // from Service.Run
	isCleared    bool          // its members are gone, and its transactions are orphans
	clearedAt    time.Duration // by the clock
}

// member is a member of a group.
type member struct{ group, id string }

func (in *Instance) isAlive() bool { return in.ctx.Err() == nil }

// start starts an instance.
func (r *run) start(isSecond bool) (*Instance, error) {
	in := &Instance{IsSecond: isSecond, run: r, members: map[member]bool{}, txnIDs: map[string]bool{}}
	in.ctx, in.cancel = context.WithCancel(r.ctx)
	in.Stopping, in.signal = context.WithCancel(in.ctx)
	srv, err := r.serve(in)
	if err == nil {
		err = in.startTaps()
	}
	if err != nil {
		in.cancel()
		in.closeTaps()
		return nil, err
	}
	in.Addr, in.Dial = srv.Addr(), srv.Dial
	position := r.describePosition()

	r.mu.Lock()
	defer r.mu.Unlock()
	r.instances = append(r.instances, in)
	in.number = len(r.instances)
	if in.number > 1 {
		r.remark(in, "starts"+position)
	}
	go in.live()
	r.clearing.Go(in.clearAfterCrash)
	return in, nil
}

// serve starts the server of an instance. It ends with the engine.
func (r *run) serve(in *Instance) (*wire.Server, error) {
	var ln net.Listener
	if !r.config.IsVirtual {
		var err error
		if ln, err = r.ports.listen(); err != nil {
			return nil, err
		}
	}
	options := r.config.Server
	options.AllowRemote = true // the service under test may run as another user, as in a container
	hidden.Of(&options).Interceptor = interceptor{in}
	return wire.Serve(r.engine.Engine, ln, &options)
}

// live runs the service, and notes its exit.
func (in *Instance) live() {
	r := in.run
	err := fmt.Errorf("its goroutine has ended, as after t.Fatal")
	defer func() {
		in.awaitUnacknowledged()
		r.mu.Lock()
		defer r.mu.Unlock()
		in.hasReturned = true
		if !in.isAlive() {
			return
		}
		in.cancel()
		if in.isStopping {
			r.noteStop(in, err)
		} else {
			r.noteExit(in, err)
		}
	}()
	err = r.service.Run(in.ctx, in)
}

// transitTime is ample for a request to cross loopback.
const transitTime = 200 * time.Millisecond

// awaitUnacknowledged lets the Produce requests with acks=0 arrive that the instance has sent. A crash cannot take those back.
func (in *Instance) awaitUnacknowledged() {
	r := in.run
	r.mu.Lock()
	mayHaveSent := len(r.counter.Unacknowledged) > 0
	r.mu.Unlock()
	if mayHaveSent {
		in.waitUntil(transitTime, func() bool { return false })
	}
}

func (in *Instance) crash() { in.end("crashes") }

// end ends the instance with a remark in the trace, unless it has ended already.
func (in *Instance) end(remark string) {
	r := in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	if in.isAlive() {
		in.cancel()
		r.remark(in, remark)
		r.noteDeath()
	}
}

// clearAfterCrash waits for the end of the instance, and then does at once what Kafka does after a session timeout: it removes the
// instance's members from their groups.
func (in *Instance) clearAfterCrash() {
	r := in.run
	<-in.ctx.Done()
	r.mu.Lock() // each step that has found the instance alive has been counted once the lock is free
	isLast := len(r.living()) == 0
	r.mu.Unlock()
	in.steps.Wait()
	in.awaitTaps()

	in.evict()
	if isLast { // the response that had a member's id may never have been made
		for _, group := range r.usedGroups() {
			r.engine.broker.Groups().Evict(group, nil)
		}
	}
	in.leaveTxns()

	r.mu.Lock()
	defer r.mu.Unlock()
	in.isCleared, in.clearedAt = true, r.clock.now()
	r.changes++
}

// evict removes the members of the instance from their groups.
func (in *Instance) evict() {
	r := in.run
	r.mu.Lock()
	members := in.members
	in.members = map[member]bool{}
	r.mu.Unlock()
	for m := range members {
		_ = r.engine.broker.Groups().Leave(m.group, m.id, "") // it may have left by itself
	}
}

// ownTxnIDs returns the transactional ids that the instance has used, and that no living instance has taken over.
func (in *Instance) ownTxnIDs() (ids []string) {
	r := in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range in.txnIDs {
		isTaken := false
		for _, other := range r.living() {
			isTaken = isTaken || other.txnIDs[id]
		}
		if !isTaken {
			ids = append(ids, id)
		}
	}
	return ids
}

// waitUntil waits until holds, which is called under run.mu, returns true. It reports false after limit, or once the instance has crashed.
func (in *Instance) waitUntil(limit time.Duration, holds func() bool) bool {
	r := in.run
	for end := r.clock.now() + limit; r.clock.now() < end; {
		r.mu.Lock()
		hasHeld := holds()
		r.mu.Unlock()
		if hasHeld {
			return true
		}
		if !chans.Sleep(in.ctx, tick) {
			break
		}
	}
	return false
}
