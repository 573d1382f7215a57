package perf

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/stream"
)

func TestWhatARecordSurvives(t *testing.T) {
	server := func(acksBeforeSync string) site {
		return site{info: TargetInfo{Kind: Server}, settings: map[string]string{"runnel.ack.before.sync": acksBeforeSync}}
	}
	kafka := func(replicas int, inSync, flush string) site {
		settings := map[string]string{"min.insync.replicas": inSync, "flush.messages": flush}
		return site{info: TargetInfo{Kind: Kafka}, replicas: replicas, settings: settings}
	}
	for _, c := range []struct {
		site site
		acks stream.Acks
		want string
	}{
		{site{}, stream.AcksSynced, "a power cut, but not the loss of the disk"},
		{site{}, stream.AcksWritten, "a crash of the process, but no power cut"},
		{site{}, stream.AcksNone, "nothing for sure"},
		{site{isInMemory: true}, stream.AcksSynced, "a crash of the process, but no reboot"},
		{server("false"), stream.AcksSynced, "a power cut, but not the loss of the disk"},
		{server("true"), stream.AcksSynced, "a crash of the process, but no power cut"},
		{server(""), stream.AcksSynced, "a crash of the process, but maybe no power cut"},
		{kafka(1, "1", "1000"), stream.AcksSynced, "a crash of the broker, but no power cut"},
		{kafka(1, "2", "1"), stream.AcksWritten, "a power cut, but not"},
		{kafka(3, "2", "1000"), stream.AcksSynced, "the loss of a broker, but no power cut of all: it is written on at least 2 of 3"},
		{kafka(3, "1", "1000"), stream.AcksSynced, "a crash of the broker, but no power cut: it is written on maybe only one of 3"},
		{kafka(3, "2", "1"), stream.AcksSynced, "a power cut, and the loss of a broker"},
		{kafka(3, "2", "1"), stream.AcksWritten, "no change of its partition's leader"},
		{kafka(3, "", ""), stream.AcksSynced, "a crash of the broker, and maybe no more"},
	} {
		if got := c.site.survives(c.acks); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
