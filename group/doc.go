// Package group decides which member owns which partition in which generation: Kafka's classic group protocol as a
// coordinator inside the process, and the assignors that its consumers use.
//
// The package is exported for reading. It carries no promise of compatibility: programs use package stream.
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
// A member joins with the assignors that it supports and its subscription. When all members have joined, the generation
// rises by one and the coordinator selects the most preferred assignor that all support. One member, the leader, gets
// the metadata of all. It computes the assignment and sends it with its Sync. The other members get theirs in response
// to their own Sync, which may come with their Join.
//
// Metadata and assignments pass through as opaque bytes, so any kind of client can join and a custom assignor can send
// any data. The coordinator parses a subscription only for its topics: when a static member restarts, and when it loads
// a group.
//
// Remote members reach the coordinator through a protocol. They learn of a rebalance from a heartbeat response, and are
// removed after a session timeout without heartbeats. Local members run in this process. They are notified of a
// rebalance at once and send no heartbeats, since their process is the coordinator's own. The consumer's poll timeout
// detects a local member that is stuck.
//
// Invariants
//
//   - Generation and member id fence requests: none is accepted from an unknown member or another generation.
//   - A group's generation rises, even across restarts: the group is saved durably before any member gets its
//     assignment.
//   - Each of the two phases of a rebalance ends within the members' longest rebalance timeout. A member that has not
//     joined or synced by then is removed, unless it is static.
//   - Each callback runs once, with no lock held.
package group
