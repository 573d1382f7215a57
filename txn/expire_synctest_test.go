package txn

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// Expire keeps an id that comes into use between its scan of the store and the deletion.
func TestExpireKeepsAnIDThatIsUsedMeanwhile(t *testing.T) {
	for name, use := range map[string]func(p *producer){
		"new instance":     func(p *producer) { p.mustInit() },
		"open transaction": func(p *producer) { p.wrote("v", p0) },
		"finished transaction": func(p *producer) {
			p.wrote("v", p0)
			p.commit()
			p.b.advance(2 * finishAfter)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				b.remote("idle").mustInit()
				p := b.remote("used").mustInit()
				b.advance(Expiry + moment)
				var left bool
				done := make(chan error, 1)
				// Expire takes the ids in order, so it waits for "idle" after its scan.
				testkit.Check(b, b.c.withTxn(bg, "idle", false, func(*txn) error {
					go func() {
						var err error
						left, err = b.c.Expire(bg)
						done <- err
					}()
					synctest.Wait()
					use(p)
					return nil
				}))
				testkit.Check(b, <-done)
				if ids := b.ids(); !left || !slices.Equal(ids, []string{"used"}) {
					b.Fatalf("Expire kept %q and reported left=%t, want only the id that was used meanwhile", ids, left)
				}
				p.wrote("next", p0)
				p.commit()
			})
		})
	}
}

// Expire keeps an id whose transaction is open only in memory, because the store was down when it began.
func TestExpireKeepsAnUnrecordedTransaction(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.remote("x").mustInit()
		b.advance(Expiry + moment)
		b.failStore()
		is(b, p.add(p0), kafka.ErrMetaFailed)
		b.repairStore()
		b.wantState("x", Ongoing, p.now)
		_, err := b.c.Expire(bg)
		testkit.Check(b, err)
		if err := p.write("v", p0); err != nil {
			b.Fatalf("the open transaction cannot go on after Expire: %v", err)
		}
		p.commit()
	})
}
