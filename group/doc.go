// Package group decides which member owns which partition: Kafka's group coordinator inside the process, and the
// assignors.
//
// The package is exported for reading. It carries no promise of compatibility: programs use package stream.
//
// # Incremental groups
//
// These follow Kafka's consumer protocol (KIP-848). The group epoch rises when members, subscriptions or topics change,
// and the coordinator computes each member's target: the partitions that it should own. A member's other partitions are
// its surplus. Each member moves towards its target in its own heartbeats:
//
//	has a surplus ──── gives it up ────▶ enters the target's epoch ──── takes what is free ────▶ at its target
//
// This is how a local member B joins a group that has the member A:
//
//	new member B               Coordinator                         member A
//	  |------ heartbeat -------->| epoch+1, new target                |
//	  |<--- free partitions -----|------------- notify -------------->| woken in its poll
//	  |                          |<----------- heartbeat -------------|
//	  |                          |---------- what it keeps ---------->| commits, calls the listener
//	  |<------- notify ----------|<---- heartbeat: what it owns ------|
//	  |------ heartbeat -------->|                                    |
//	  |<--- A's partitions ------|                                    |
//
// A heartbeat (heartbeat.go) notices changes of topics, computes the target if that is due (target.go), moves the member
// towards it (reconcile.go), and saves the group (store.go). If the save fails, the member keeps what it has and repeats
// the heartbeat. busy.go and reassign.go keep partitions from waiting for a member that is not polling.
//
// External members are Kafka clients. They send heartbeats all the time, and are removed after a session timeout without
// one. Local members run in this process. They send a heartbeat only when they are notified or have changed, and the
// consumer's poll timeout detects one that is stuck.
//
// A large group computes one target for all changes of a short time, and saves only the members that have changed
// (large.go).
//
// # Classic groups
//
// A group whose members all send Join and Sync follows Kafka's classic protocol.
//
//	          first Join                    all have joined, or time is up
//	Empty ───────────────▶ PreparingRebalance ──────────────────────────▶ CompletingRebalance
//	  ▲                      ▲       ▲   │                                        │
//	  │ no member left       │       │   │ no member left                         │ the leader has sent the assignment
//	  └──────────────────────┼───────┼───┘                                        ▼
//	                         │       └──────────────────────────────────────── Stable
//	                         │        a member joins, leaves, or changes
//	                         └─── and Dead when the group is deleted
//
// When all members have joined, the generation rises by one and the coordinator selects the most preferred assignor that
// all support. One member, the leader, gets the metadata of all. It computes the assignment and sends it with its Sync.
// Metadata and assignments pass through as opaque bytes, so any kind of client can join.
//
// When a member that uses KIP-848 joins, the group becomes incremental, and the coordinator translates for the classic
// members. The group is classic again once only classic members are left. Generation and group epoch are one counter.
// Whenever the group needs a Join or a Sync from a classic member, that member must send it within its rebalance
// timeout.
//
// # Static members
//
// A member with an instance id is static (KIP-345). It keeps its membership and its partitions for its session timeout
// after it has closed, and over a restart of the coordinator (store.go). A new instance takes them over and fences the
// old one. Local members without an instance id end with the process, and are never stored.
//
// # Invariants
//
//   - In an incremental group a member gets a partition only after its owner has given it up or was removed. Only the
//     owner may commit in it. As an exception, an application's assignor may give a partition several owners.
//   - In a classic group no request is accepted from an unknown member or another generation. Each phase of a rebalance
//     ends within the members' longest rebalance timeout.
//   - No generation is given two assignments, even across restarts. Before a member learns of its partitions, the store
//     has the generation, or a higher one that was reserved ahead. It also has the state of all members that can
//     outlive the process.
//   - Callbacks and an application's assignor run with no lock held. Each callback runs once.
package group
