package upgrade

import "time"

// Role is what a process of the service does.
type Role string

const (
	Server   Role = "server"   // it has an engine, and its listener is the file descriptor 3
	Instance Role = "instance" // it has the queue open, and so can be its keeper on Kafka
	Caller   Role = "caller"   // it has only a client
)

// Config is the argument of Service.Start.
type Config struct {
	Role      Role
	Dir       string // the server's data, or a client's cache
	Addresses []string
	Queue     string // also the name of its topic
	Effects   string // the file to which the handlers append each Effect, as JSON
}

// Order is a job to enqueue. The arguments and results of all kinds are strings.
type Order struct {
	Kind, ID, Args string
	Key            string // "": the id
	Delay          time.Duration
	Replaces       bool
	Limit          time.Duration // of the replacement
}

// Signal is a signal with its job.
type Signal struct{ ID, Name, Value string }

// Job is what both versions know of an open or dead job.
type Job struct {
	ID, Args, State, LastError string
	Attempts                   int
	Suspended                  bool
	Notes                      map[string]int // their sizes
	Children                   []string       // their outcomes
}

// Effect is one call of a step's function.
type Effect struct {
	ID, Args, Step string
	Version        string
	OnceKey        string // of package outbox
}

// The limits of attempts. Only the checkout allows a kind more than its queue.
const (
	QueueAttempts    = 10
	StubbornAttempts = 25
	// StubbornPause is the attempt after which a job of the kind "stubborn" waits for an hour.
	StubbornPause = 12
)

// ChainSteps is the length of a job of the kind "chain".
const ChainSteps = 20
