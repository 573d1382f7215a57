package group

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Partitions without an owner go to the first member that polls, however long it was busy itself. The other member
// gets its share back at its next poll (E6).
func TestOrphansDoNotWaitForABusyMember(t *testing.T) {
	for _, bothBusy := range []bool{false, true} {
		bubble(t, Options{}, func(b *fixture) {
			a, slow, gone := b.peer("a", local), b.peer("slow", local), b.peer("gone", local)
			b.pollAll(a, slow, gone)
			slow.work()
			gone.close()
			b.pollAll(a)
			b.wantReads(map[*peer]int{a: 3, slow: 2})
			if bothBusy {
				a.work()
			}
			kit.Advance(time.Second)
			b.pollAll(a)
			b.wantReads(map[*peer]int{a: 4, slow: 2})
			b.pollAll(a, slow)
			b.wantReads(map[*peer]int{a: 3, slow: 3})
		})
	}
}
