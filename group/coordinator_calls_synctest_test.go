package group

import (
	"reflect"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// No callback runs with a lock held: each may call the coordinator, and does so before the call that has led to it has
// returned.
func TestCallbacksMayCallBack(t *testing.T) {
	bubble(t, Options{}, func(b *fixture) {
		rounds := 0
		a := b.local("a")
		var joined func(Joined)
		synced := func(s Synced) {
			b.wantErr(s.Err, nil)
			if rounds++; rounds < 5 {
				b.c.Join(a.r, joined)
			}
		}
		joined = func(j Joined) {
			b.wantErr(j.Err, nil)
			a.r.MemberID = j.MemberID
			id := Identity{Group: groupName, MemberID: j.MemberID, Generation: j.Generation}
			b.wantErr(b.c.Heartbeat(id), nil)
			if _, err := b.c.Describe(groupName); err != nil {
				b.Error(err)
			}
			b.c.Sync(SyncRequest{Identity: id, Assignments: map[string][]byte{}}, synced)
		}
		b.c.Join(a.r, joined)
		if rounds != 5 {
			b.Fatal(rounds)
		}
		told := 0
		a.r.Notify = func() {
			told++
			_, _ = b.c.Describe(groupName)
			_ = b.c.Heartbeat(Identity{Group: groupName, MemberID: a.r.MemberID})
		}
		b.c.Join(a.r, func(Joined) {})
		f := b.remote("f")
		f.join()
		if told != 1 {
			b.Fatal(told)
		}
	})
}

// Of a coordinator that is closed nobody waits for an answer, and every later call is refused.
func TestClose(t *testing.T) {
	for _, sc := range scenes {
		onScene(t, sc.state, func(s *scene) {
			more := s.local("more")
			waits := more.join()
			s.remote.sync()
			id := s.of(s.remote)
			s.c.Close()
			s.c.Close()
			if sc.state != Dead && sc.state != Empty {
				s.wantErr(waits.answer().Err, kafka.ErrClosed)
				if more.told.Load() == 0 {
					s.Fatal("not told")
				}
			}
			s.wantErr(s.remote.join().answer().Err, kafka.ErrClosed)
			c := newCall[Synced](s.fixture, nil)
			s.c.Sync(SyncRequest{Identity: id}, c.done)
			s.wantErr(c.answer().Err, kafka.ErrClosed)
			s.wantErr(s.c.Heartbeat(id), kafka.ErrClosed)
			s.wantErr(s.fence(id), kafka.ErrClosed)
			s.wantErr(s.fence(Identity{Group: groupName, Generation: -1}), kafka.ErrClosed)
			s.wantErr(s.c.Leave(groupName, id.MemberID, ""), kafka.ErrClosed)
			s.wantErr(s.c.Hold(groupName, func(Description) (bool, error) {
				s.Fatal("called")
				return false, nil
			}), kafka.ErrClosed)
			s.c.Detach(groupName, s.static.r.MemberID)
			_, err := s.c.Describe(groupName)
			s.wantErr(err, kafka.ErrClosed)
			_, err = s.c.Names()
			s.wantErr(err, kafka.ErrClosed)
			s.advance(time.Hour) // no timer is left
		})
	}
}

// Hold says what the group is. One that has been removed is gone, and who is about to join it joins a new one.
func TestHold(t *testing.T) {
	for _, sc := range scenes {
		onScene(t, sc.state, func(s *scene) {
			before := s.describe()
			ran := 0
			hold := func() (removed bool) {
				testkit.Check(s, s.c.Hold(groupName, func(d Description) (bool, error) {
					if ran++; before.State != Dead && !reflect.DeepEqual(d, before) {
						s.Fatalf("%+v, it was %+v", d, before)
					}
					if removed = len(d.Members) == 0; !removed {
						return false, nil
					}
					b := s.store.NewBatch()
					b.DeleteGroup(groupName)
					return true, b.Commit(true)
				}))
				return removed
			}
			if removed := hold(); removed != (sc.state == Dead || sc.state == Empty) || ran != 1 {
				s.Fatal(removed, ran)
			} else if !removed {
				if d := s.describe(); !reflect.DeepEqual(d, before) {
					s.Fatalf("%+v, it was %+v", d, before)
				}
				return
			}
			if d := s.describe(); d.State != Dead {
				s.Fatalf("%+v", d)
			}
			p := s.remote
			p.r.MemberID, p.r.RequireMemberID = "", true
			p.r.MemberID = p.join().answer().MemberID
			before = s.describe()
			hold()
			testkit.Check(s, p.join().answer().Err)
		})
	}
}

// Until what Fence guards has returned nothing else happens in the group, also when it has no members.
func TestNothingHappensWhileFenceRuns(t *testing.T) {
	for _, sc := range scenes {
		if sc.state != Dead && sc.state != Empty && sc.state != Stable {
			continue
		}
		t.Run(sc.state.String(), func(t *testing.T) {
			onScene(t, sc.state, func(s *scene) {
				id := s.of(s.remote)
				if sc.state != Stable {
					id = Identity{Group: groupName, Generation: -1}
				}
				entered := make(chan struct{})
				n := s.local("n")
				joins := newCall[Joined](s.fixture, nil)
				err := s.c.Fence(id, func() error {
					go func() {
						s.c.Join(n.r, joins.done)
						close(entered)
					}()
					for range 1000 {
						runtime.Gosched()
						select {
						case <-entered:
							s.Error("somebody has joined")
							return nil
						default:
						}
					}
					return nil
				})
				testkit.Check(s, err)
				<-entered
				synctest.Wait()
			})
		})
	}
}
