package processor

// Strictness is how a codec of package state learns of Config.Strict, and warns where that is off.
type Strictness struct{ host *host }

// Strictness returns that of the processor.
func (p *Processor) Strictness() Strictness { return Strictness{p.host} }

// Strictness returns that of the call's processor.
func (c *Call) Strictness() Strictness { return Strictness{c.term.host} }

// IsStrict returns Config.Strict.
func (s Strictness) IsStrict() bool { return s.host.config.Strict }

// WarnOnce logs a warning, unless this instance has logged one with the same key.
func (s Strictness) WarnOnce(key, message string, args ...any) {
	s.host.warnOnce(key, message, args...)
}
