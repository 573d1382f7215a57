package crash

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// withoutRemote opens a directory as a program without a remote copy does.
func (s *site) withoutRemote(disk *vfs.Sim) *instance {
	in := s.instanceOn(disk, stream.Remote{})
	in.options.Remote = nil
	return in.open()
}

// startCutOff starts an instance that cannot reach the store, and does not wait for it.
func (s *site) startCutOff(disk *vfs.Sim, r stream.Remote) *instance {
	in := s.instanceOn(disk, r)
	in.options.LockTimeout = 0
	in.view.SetDown(true)
	return in.start()
}

// The writer's own directory opens at once, however it was left, and also while the store is down. It then sends the records
// and the metadata that the copy lacks, and not the segments that it has. (R1, R8)
func TestRemoteReopensItsDirectory(t *testing.T) {
	change := func(in *instance) *instance {
		kit.Check(in.t, in.write(2))
		kit.Check(in.t, in.eng.Admin().CreateTopic(in.ctx, "later", stream.TopicConfig{}))
		return in
	}
	for name, leave := range map[string]func(s *site, in *instance) *vfs.Sim{
		"closed":         func(_ *site, in *instance) *vfs.Sim { return change(in).close() },
		"killed":         func(_ *site, in *instance) *vfs.Sim { return change(in).kill() },
		"power cut":      func(_ *site, in *instance) *vfs.Sim { return change(in).kill().Cut(vfs.Cut{}) },
		"without Remote": func(s *site, in *instance) *vfs.Sim { return change(s.withoutRemote(in.close())).close() },
		"store down": func(s *site, in *instance) *vfs.Sim {
			in = change(s.startCutOff(in.close(), stream.Remote{}).opensWithin(5 * time.Second))
			time.Sleep(time.Minute)
			kit.ErrorOf(s.t, "the error in the metrics", in.eng.Metrics().Remote.Err, memstore.ErrDown)
			in.view.SetDown(false)
			kit.Check(s.t, in.waitRemote())
			return in.close()
		},
		"store down until Close": func(s *site, in *instance) *vfs.Sim {
			in = change(s.startCutOff(in.kill(), stream.Remote{}).opensWithin(5 * time.Second))
			time.AfterFunc(4*time.Second, func() { in.view.SetDown(false) })
			return in.close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				first := s.firstWriter(stream.Remote{})
				first.writeLarge("large", 1)
				kit.Check(t, first.waitRemote())
				before := s.store.Counts().BytesIn
				s.instanceOn(leave(s, first), stream.Remote{}).start().opensWithin(time.Millisecond).close()

				successor := s.instance(stream.Remote{}).start().opensWithin(time.Millisecond)
				kit.Eq(t, "R1: notes", successor.notes(), []int64{1, 2})
				kit.Must(successor.eng.Admin().Topics(t.Context(), "later"))(t)
				successor.close()
				if sent := s.store.Counts().BytesIn - before; sent > largeRecord/2 {
					t.Fatalf("R8: %d bytes were sent again", sent)
				}
			})
		})
	}
}

// Open needs the store with Sync, for a new directory, and for one that is known to have been replaced. (R2)
func TestRemoteOpenNeedsTheStore(t *testing.T) {
	for name, start := range map[string]func(s *site, writer *instance) *instance{
		"Sync": func(s *site, writer *instance) *instance {
			return s.startCutOff(writer.close(), stream.Remote{Sync: true})
		},
		"empty": func(s *site, _ *instance) *instance { return s.startCutOff(vfs.NewSim(1), stream.Remote{}) },
		"handed over": func(s *site, writer *instance) *instance {
			s.instance(stream.Remote{Rank: 1}).open()
			writer.awaitTakeover(time.Second)
			return s.startCutOff(writer.kill(), stream.Remote{})
		},
		"fenced": func(s *site, writer *instance) *instance {
			writer.view.SetDown(true)
			s.instance(stream.Remote{}).open()
			writer.view.SetDown(false)
			writer.awaitTakeover(remoteLease)
			return s.startCutOff(writer.kill(), stream.Remote{})
		},
		"reads show a successor": func(s *site, writer *instance) *instance {
			in := s.instanceOn(writer.close(), stream.Remote{})
			s.instance(stream.Remote{}).open()
			in.view.Inject(onCreates("", memstore.Fault{Err: memstore.ErrDown}))
			return in.start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				in := start(s, s.firstWriter(stream.Remote{}))
				kit.ErrorOf(t, "Open", in.result(remoteLease), memstore.ErrDown)
			})
		})
	}
}

// An engine that has opened without the store closes when it finds that the copy has gone on, also if that is released
// again. (R5, R7)
func TestRemoteReconnectFindsASuccessor(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		former := s.startCutOff(s.firstWriter(stream.Remote{}).close(), stream.Remote{}).opensWithin(remoteLease)
		kit.Check(t, former.write(2))
		successor := s.instance(stream.Remote{}).open()
		kit.Check(t, successor.confirm(3))
		successor.close()

		former.view.SetDown(false)
		kit.Eq(t, "handed over", former.awaitTakeover(remoteLease), false)
		again := s.instanceOn(former.kill(), stream.Remote{}).open()
		kit.Eq(t, "R5: notes", again.notes(), []int64{1, 3})
		kit.Eq(t, "R7: superseded", notesIn(t, again.disk, supersededDir), []int64{1, 2})
	})
}

// Nor does it take the copy from a successor that has only claimed it so far. (R2)
func TestRemoteReconnectRespectsAClaim(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		former := s.startCutOff(s.firstWriter(stream.Remote{}).close(), stream.Remote{}).opensWithin(remoteLease)
		successor := s.instance(stream.Remote{})
		successor.view.Inject(memstore.Latency(time.Millisecond))
		successor.open().view.SetDown(true)
		former.view.SetDown(false)
		former.awaitTakeover(remoteLease / 2)
	})
}

// A copy whose first upload is not finished does not pass for an empty one. The directory that began it finishes it. (R6)
func TestRemoteFirstUploadInterrupted(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		plain := s.withoutRemote(vfs.NewSim(1))
		kit.Check(t, plain.write(1))
		first := s.instanceOn(plain.close(), stream.Remote{})
		first.view.Inject(onCreates("increments/00000000000000000002", memstore.Fault{Err: memstore.ErrInjected}))
		disk := first.open().kill()

		kit.ErrorOf(t, "R6: Open", s.instance(stream.Remote{Rank: 1}).start().result(takeoverTime), stream.ErrCorrupt)
		s.instanceOn(disk, stream.Remote{}).start().opensWithin(time.Second).close()
		kit.Eq(t, "notes", s.storedNotes(), []int64{1})
	})
}
