package group

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Callbacks run with no lock held: each can call the coordinator before the triggering call has returned.
func TestCallbacksMayCallBack(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		rounds := 0
		a := b.steady("a")
		var joined func(Joined)
		synced := func(s Synced) {
			kit.Is(b, s.Err, nil)
			if rounds++; rounds < 5 {
				b.c.Join(a.r, joined)
			}
		}
		joined = func(j Joined) {
			kit.Is(b, j.Err, nil)
			a.r.MemberID = j.MemberID
			id := Identity{Group: groupName, MemberID: j.MemberID, Generation: j.Generation}
			kit.Is(b, b.c.Heartbeat(id), nil)
			if _, err := b.c.Describe(groupName); err != nil {
				b.Error(err)
			}
			b.c.Sync(SyncRequest{Identity: id, Assignments: map[string][]byte{}}, synced)
		}
		b.c.Join(a.r, joined)
		if rounds != 5 {
			b.Fatal(rounds)
		}
	})
}

// Close answers all waiting calls and refuses later ones.
func TestClose(t *testing.T) {
	for _, sc := range scenes {
		onScene(t, sc.state, func(s *scene) {
			more := s.steady("more")
			waits := more.join()
			s.remote.sync()
			id := s.of(s.remote)
			s.c.Close()
			s.c.Close()
			if sc.state != Dead && sc.state != Empty {
				kit.Is(s, waits.answer().Err, kafka.ErrClosed)
			}
			kit.Is(s, s.remote.join().answer().Err, kafka.ErrClosed)
			c := newCall[Synced](s.fixture, nil)
			s.c.Sync(SyncRequest{Identity: id}, c.done)
			kit.Is(s, c.answer().Err, kafka.ErrClosed)
			kit.Is(s, s.c.Heartbeat(id), kafka.ErrClosed)
			kit.Is(s, s.fence(id), kafka.ErrClosed)
			kit.Is(s, s.fence(Identity{Group: groupName, Generation: -1}), kafka.ErrClosed)
			kit.Is(s, s.c.Leave(groupName, id.MemberID, ""), kafka.ErrClosed)
			kit.Is(s, s.c.WithLock(groupName, func(Description) (bool, error) {
				s.Fatal("called")
				return false, nil
			}), kafka.ErrClosed)
			_, err := s.c.Describe(groupName)
			kit.Is(s, err, kafka.ErrClosed)
			_, err = s.c.Names()
			kit.Is(s, err, kafka.ErrClosed)
			kit.Advance(time.Hour) // no timer is left
		})
	}
}
