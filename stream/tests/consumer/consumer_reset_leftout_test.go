package consumer_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// wantLeftOut resets the group to the end. It checks how many records of a partition the warning, the lag and Explain then report.
func (s *service) wantLeftOut(tp stream.TopicPartition, records int64) {
	t, admin := s.t, s.eng.Admin()
	t.Helper()
	s.log.Reset()
	kit.Must(admin.ResetOffsets(t.Context(), "g", stream.ToEnd()))(t)
	kit.Eq(t, "warned", s.log.Count(`name them in ResetOffsets" group=g partitions=`+tp.String()+"\n") == 1, records > 0)
	kit.Eq(t, "lag", kit.Must(admin.Groups(t.Context(), "g"))(t)[0].Lag[tp].Records, records)
	kit.Eq(t, "lag in the metrics", s.eng.Metrics().Groups["g"].Lag, records)
	explained := fmt.Sprint(kit.Must(s.eng.Explain(t.Context(), "g", tp))(t))
	kit.Eq(t, explained, strings.Contains(explained, "a reset must name"), records > 0)
}

// A reset does not move a stopped group in a partition without an offset, but reports that partition.
func TestResetNamesWhatItLeavesOut(t *testing.T) {
	for name, fill := range map[string]func(*service) stream.TopicPartition{
		"a topic that is made again": func(s *service) stream.TopicPartition {
			s.run("a")
			kit.Check(s.t, s.eng.Admin().DeleteTopic(s.t.Context(), "a"))
			s.create("a", 100)
			return rig.TP("a", 0)
		},
		"a topic that matches": func(s *service) stream.TopicPartition {
			s.run("a.*")
			s.create("ab", 100)
			s.create("other", 100)
			return rig.TP("ab", 0)
		},
		"an added partition": func(s *service) stream.TopicPartition {
			s.run("a")
			kit.Check(s.t, s.eng.Admin().AddPartitions(s.t.Context(), "a", 3))
			rig.Fill(s.t, s.eng, rig.TP("a", 1), 0, 100)
			return rig.TP("a", 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, func(t *testing.T, s *service) {
				tp := fill(s)
				s.eng = streamtest.Restart(t, s.eng)
				s.wantLeftOut(tp, 100)
				kit.Eq(t, "records by default", s.run("a.*"), 100)
			})
			withService(t, func(t *testing.T, s *service) {
				tp := fill(s)
				kit.Must(s.eng.Admin().ResetOffsets(t.Context(), "g", stream.ToEnd(), tp))(t)
				kit.Eq(t, "warnings", s.log.Count("ResetOffsets"), 0)
				s.wantLeftOut(tp, 0)
				kit.Eq(t, "records if it is named", s.run("a.*"), 0)
			})
		})
	}
}

// A group has no lag in a topic whose offsets were deleted, until it subscribes to the topic again.
func TestRemovedTopicIsNotLeftOut(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		b := rig.TP("b", 0)
		s.create("b", 100)
		s.run("a", "b")
		kit.Check(t, s.eng.Admin().DeleteOffsets(t.Context(), "g", b))
		s.eng = streamtest.Restart(t, s.eng)
		s.wantLeftOut(b, 0)

		s.isManual = true
		kit.Check(t, s.join("a", "b").Close(t.Context()))
		s.wantLeftOut(b, 100)
	})
}
