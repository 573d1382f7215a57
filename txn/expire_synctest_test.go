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
		"new instance":     func(p *producer) { p.began() },
		"open transaction": func(p *producer) { p.wrote("v", p0) },
		"finished transaction": func(p *producer) {
			p.wrote("v", p0)
			p.commit()
			p.b.pass(2 * finishAfter)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *bed) {
				b.foreign("idle").began()
				p := b.foreign("used").began()
				b.pass(Expiry + moment)
				var left bool
				done := make(chan error, 1)
				// Expire takes the ids in order, so it waits for "idle" after its scan.
				testkit.Check(b, b.c.with(bg, "idle", false, func(*txn) error {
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
	bubble(t, func(b *bed) {
		p := b.foreign("x").began()
		b.pass(Expiry + moment)
		b.down()
		is(b, p.add(p0), kafka.ErrMetaFailed)
		b.heal()
		b.state("x", Ongoing, p.now)
		_, err := b.c.Expire(bg)
		testkit.Check(b, err)
		if err := p.write("v", p0); err != nil {
			b.Fatalf("the open transaction cannot go on after Expire: %v", err)
		}
		p.commit()
	})
}
