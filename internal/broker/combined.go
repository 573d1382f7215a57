package broker

// Combined has the methods of a broker and of all its subjects. It is the result of the deprecated stream.Engine.Broker,
// on which programs could call any of them when they belonged to one type. Code of this module holds the Broker, or the
// one subject that it needs.
type Combined struct {
	*Broker
	*Servers
	*Transactions
	*Producers
	*GroupAdmin
	*Offsets
	*QueueAdmin
	*Backups
	*Verifier
	*Injection
	*Catalog
}

// Combine returns b with the methods of its subjects.
func Combine(b *Broker) *Combined {
	return &Combined{
		Broker:       b,
		Servers:      b.Servers,
		Transactions: b.Transactions,
		Producers:    b.Producers,
		GroupAdmin:   b.GroupAdmin,
		Offsets:      b.Offsets,
		QueueAdmin:   b.QueueAdmin,
		Backups:      b.Backups,
		Verifier:     b.Verifier,
		Injection:    &b.Injection,
		Catalog:      b.Catalog,
	}
}
