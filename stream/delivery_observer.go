package stream

// jobCallObserver lets streamtest.History see the records of Delivery.Finish and Delivery.Save, which bypass any wrapper of
// Client. The elements of Injection.JobObservers implement it.
type jobCallObserver interface {
	// ObserveJobCall is called before the call has any effect, and must not keep the records. If the records' transaction reaches
	// its commit, committing is called first with their results, possibly after the call has returned. returned is called with
	// the call's error.
	ObserveJobCall(queue string, d *Delivery, isFinish bool, records []Record) (committing func([]Result), returned func(error))
	// ObserveContinue is called before Job.Continue of package job has any effect.
	ObserveContinue(queue string, d *Delivery)
}

// observedCall holds the observers' callbacks for one call. It is empty in an ordinary engine.
type observedCall struct {
	onCommitting []func([]Result)
	onReturned   []func(error)
}

func (a *engineAttempt) observe(isFinish bool, records []Record) (o observedCall) {
	for _, observer := range a.queue.engine.b.Injection.JobObservers() {
		committing, returned := observer.(jobCallObserver).ObserveJobCall(a.queue.config.Group, &a.delivery, isFinish, records)
		o.onCommitting = append(o.onCommitting, committing)
		o.onReturned = append(o.onReturned, returned)
	}
	return o
}

func (a *engineAttempt) observeContinue() {
	for _, observer := range a.queue.engine.b.Injection.JobObservers() {
		observer.(jobCallObserver).ObserveContinue(a.queue.config.Group, &a.delivery)
	}
}

func (o observedCall) committing(results []Result) {
	for _, fn := range o.onCommitting {
		fn(results)
	}
}

func (o observedCall) returned(err error) {
	for _, fn := range o.onReturned {
		fn(err)
	}
}
