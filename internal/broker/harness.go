package broker

// Harness connects package streamtest with an engine, so that stream needs no public names for it. Its fields are set
// before the engine has clients.
type Harness struct {
	Clients Clients // set by stream
	Owner   any     // set by streamtest: its own state for this engine
}

// Clients is the client half of an engine.
type Clients interface {
	// Kill closes all clients and the broker. It neither flushes nor commits, and waits for no code of the program.
	// The disk must already refuse all changes.
	Kill()
}
