package perf

import (
	"fmt"
	"strconv"

	"github.com/runnelmq/runnel/stream"
)

// This file says what an acknowledged record survives. It promises only what the target has confirmed.

// survivesPowerCut begins what survives returns for a record that is synced.
const survivesPowerCut = "a power cut"

func (s *site) survives(acks stream.Acks) string {
	const crash = "a crash of the process, but "
	acksBeforeSync := s.settings["runnel.ack.before.sync"]
	switch {
	case acks == stream.AcksNone:
		return "nothing for sure, since no write is waited for"
	case s.info.Kind == Kafka:
		return s.survivesOnKafka(acks)
	case s.isInMemory:
		return crash + "no reboot: tmpfs is memory"
	case acks == stream.AcksWritten:
		return crash + "no power cut: it is written, and not synced"
	case acksBeforeSync == "true":
		return crash + "no power cut: the server has --ack-before-sync"
	case s.info.Kind == Server && acksBeforeSync == "":
		return crash + "maybe no power cut: the server does not say whether it has --ack-before-sync"
	}
	return survivesPowerCut + ", but not the loss of the disk: it is synced, on one machine"
}

// survivesOnKafka goes by min.insync.replicas, since acks=all waits only for the replicas that happen to be in sync.
func (s *site) survivesOnKafka(acks stream.Acks) string {
	required, err := strconv.Atoi(s.settings["min.insync.replicas"])
	copies := min(required, s.replicas)
	isFlushed := s.settings["flush.messages"] == "1"
	switch {
	case s.replicas > 1 && acks != stream.AcksSynced:
		return "no change of its partition's leader, since the other replicas are not waited for"
	case err != nil && !isFlushed:
		return "a crash of the broker, and maybe no more: the cluster does not show the topic's min.insync.replicas and flush.messages"
	case copies > 1 && isFlushed:
		return fmt.Sprintf("%s, and the loss of a broker: it is synced, on at least %d of %d replicas (min.insync.replicas)",
			survivesPowerCut, copies, s.replicas)
	case copies > 1:
		return fmt.Sprintf("the loss of a broker, but no power cut of all: it is written on at least %d of %d replicas (min.insync.replicas), "+
			"and not synced", copies, s.replicas)
	}
	where := "one broker"
	if s.replicas > 1 {
		where = fmt.Sprintf("maybe only one of %d replicas (min.insync.replicas is 1)", s.replicas)
	}
	if isFlushed {
		return survivesPowerCut + ", but not the loss of the disk: it is synced, on " + where
	}
	return "a crash of the broker, but no power cut: it is written on " + where + ", and not synced"
}
