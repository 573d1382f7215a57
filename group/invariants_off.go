//go:build !invariants && !sabotage

package group

import "github.com/runnelmq/runnel/internal/kafka"

// The assertions need the build tag invariants.

func (g *group) assertMayTake(*member, kafka.TopicPartition) {}
func (g *group) assertOneTargetEach(Assignor)                {}
func (g *group) assertMayTell(*member)                       {}
func (g *group) assertPhaseEnds()                            {}
