package stream

// ProducerInterceptor observes and may change a producer's records (interceptor.classes). It is called by every
// goroutine that produces and by the one that runs callbacks. A panic in it is recovered and logged, and does not fail
// the record.
type ProducerInterceptor interface {
	// OnSend is called before the partition is chosen. r is a copy of the caller's record that may be changed; the bytes
	// that it points to may not.
	OnSend(r *Record)
	// OnAcknowledgement is called with a record's outcome, before its callback runs or its call returns.
	OnAcknowledgement(r Receipt, err error)
}

// interceptSend runs OnSend and returns the record to send in place of r.
func (p *producer) interceptSend(r *Record) *Record {
	if len(p.c.Interceptors) == 0 || r == nil {
		return r
	}
	return p.runOnSend(*r)
}

func (p *producer) runOnSend(own Record) *Record {
	for _, i := range p.c.Interceptors {
		p.e.callRecovering(func() { i.OnSend(&own) })
	}
	return &own
}

// interceptAck passes a record's outcome to the interceptors.
func (p *producer) interceptAck(rec Receipt, err error) {
	for _, i := range p.c.Interceptors {
		p.e.callRecovering(func() { i.OnAcknowledgement(rec, err) })
	}
}
