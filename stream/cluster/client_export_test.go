package cluster

import (
	"context"

	"github.com/runnelmq/runnel/stream"
)

// CommitUnchecked commits o as it is for a group without members, as another client of Kafka would.
func CommitUnchecked(ctx context.Context, c stream.Client, group string, o stream.Offsets) error {
	return c.(*clusterClient).conn.commit(ctx, stream.GroupMetadata{Group: group, Generation: -1}, o)
}

// RemoveMember removes a classic member from its group, as an operator would.
func RemoveMember(ctx context.Context, c stream.Client, group, id string) error {
	return c.(*clusterClient).conn.leaveClassicGroup(ctx, group, id, "")
}

// HideMember makes a consumer's member as unknown to other clients as one that runs in another process.
func HideMember(co stream.Consumer) {
	c := co.(*consumer)
	c.mu.Lock()
	defer c.mu.Unlock()
	processMembers.Delete(c.mu.member)
}

// KeeperClientOf returns the client with which a keeper in c would write. Do not close it.
func KeeperClientOf(c stream.Client) stream.Client { return c.(*clusterClient).newKeeperClient() }
