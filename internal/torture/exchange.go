package torture

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/proxy"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// tap is the proxy of one instance for one dependency. Each instance has its own, so one that has crashed reaches nothing any more.
type tap struct {
	*proxy.Proxy
	in         *Instance
	dependency string
	answered   map[uint64]bool // the digests of requests; run.mu guards it
}

// startTaps starts the proxies of an instance. They have to be closed also after an error.
func (in *Instance) startTaps() error {
	r := in.run
	in.Dependencies, in.taps = map[string]string{}, map[string]*tap{}
	for name, target := range r.config.Dependencies {
		ln, err := r.ports.listen()
		if err != nil {
			return err
		}
		t := &tap{in: in, dependency: name, answered: map[uint64]bool{}}
		fail := func(err error) { r.fail(fmt.Errorf("the proxy for the dependency %q: %w", name, err)) }
		t.Proxy = proxy.Start(in.ctx, ln, target, proxy.Hooks{Admit: t.admit, Begin: t.begin, Fail: fail})
		in.Dependencies[name], in.taps[name] = t.Addr(), t
	}
	return nil
}

// awaitTaps returns when the connections behind the proxies of a crashed instance are closed.
func (in *Instance) awaitTaps() {
	for _, t := range in.taps {
		t.Wait()
	}
}

// closeTaps ends the proxies of a crashed instance.
func (in *Instance) closeTaps() {
	for _, t := range in.taps {
		t.Close()
	}
}

func (t *tap) admit() bool {
	r := t.in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	r.traffic.hasConnected[t.dependency] = true
	return !r.traffic.isDown[t.dependency]
}

// begin takes a request through the fault.
func (t *tap) begin() proxy.End {
	in := t.in
	r := in.run
	if !in.beginStep() {
		return nil
	}
	defer in.steps.Done()
	e := &verdict.Event{Step: plan.Exchange, Dependency: t.dependency}
	kind := t.noteArrival(e)
	switch kind {
	case plan.Hold:
		in.strikeBefore(plan.Stall)
		r.endStep(e)
		return nil
	case plan.Deploy:
		in.deploy(e)
	case plan.CutRequest:
		r.endStep(e)
		return nil
	case plan.Outage:
		r.clearing.Go(func() { t.keepDown(e) })
		return nil
	}
	return func(isAnswered bool, digest uint64) bool { return t.noteEnd(e, kind, isAnswered, digest) }
}

// noteArrival notes a request before the dependency gets it. It returns the kind of the run's fault if that comes here, or "".
func (t *tap) noteArrival(e *verdict.Event) (kind plan.Kind) {
	r := t.in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counter.StartLevels != nil { // the service has got input
		e.Mark, kind = r.countExchange(t.dependency)
		r.trace(t.in, e)
	}
	if kind == "" || kind == plan.CutAnswer || kind == plan.Deploy { // these let the request pass, and fire later
		r.traffic.waiting++
		e.Outcome = verdict.Sent
		return kind
	}
	e.IsFault = true
	r.phase, r.victim = inFault, t.in
	if kind == plan.Outage {
		r.traffic.isDown[t.dependency] = true
		r.remark(t.in, fmt.Sprintf("%q goes down", t.dependency))
		for _, in := range r.instances {
			in.taps[t.dependency].CutAll()
		}
	}
	return kind
}

// noteEnd notes what has become of a request that the dependency has got, and reports whether the service gets the answer.
func (t *tap) noteEnd(e *verdict.Event, kind plan.Kind, isAnswered bool, digest uint64) (passes bool) {
	r := t.in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	r.traffic.waiting--
	if !isAnswered || !t.in.isAlive() {
		return false
	}
	e.Digest = digest
	if kind == plan.CutAnswer {
		e.IsFault, e.Outcome = true, verdict.ResponseLost
		r.phase, r.victim = afterFault, t.in
		r.noteActivity()
		return false
	}
	e.Outcome = verdict.Succeeded
	if !t.answered[digest] {
		t.answered[digest] = true
		r.traffic.lastWork = r.clock.now()
	}
	return true
}

// keepDown ends an outage after as long as a stall takes. The outage outlasts an instance that exits because of it.
func (t *tap) keepDown(e *verdict.Event) {
	r := t.in.run
	defer r.endStep(e)
	end := r.clock.now() + r.stallTime()
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.clock.now() < end && !r.status.hasCommitted && r.ctx.Err() == nil {
		r.mu.Unlock()
		chans.Sleep(r.ctx, tick)
		r.mu.Lock()
	}
	r.traffic.isDown[t.dependency] = false
	r.exitsInARow = 0 // a service may well exit for as long as it cannot connect
	r.victim = r.instances[len(r.instances)-1]
	r.remark(r.victim, fmt.Sprintf("%q is up again", t.dependency))
}
