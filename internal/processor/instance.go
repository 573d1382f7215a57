package processor

import "github.com/runnelmq/runnel/internal/processor/tables"

// Instance is what package state needs of a processor both before Run and in a call. Two are equal if they are of one Processor, or of
// the shards of one instance.
type Instance struct{ host *host }

// Instance returns that of the processor.
func (p *Processor) Instance() Instance { return Instance{p.host.whole} }

// Instance returns that of the call's processor.
func (c *Call) Instance() Instance { return Instance{c.term.host.whole} }

// IsStrict returns Config.Strict.
func (i Instance) IsStrict() bool { return i.host.config.Strict }

// WarnOnce logs a warning, unless this instance has logged one with the same key.
func (i Instance) WarnOnce(key, message string, args ...any) {
	i.host.warnOnce(key, message, args...)
}

// Audit returns that of the instance.
func (i Instance) Audit() *tables.Audit { return &i.host.audit }
