package callctx

// The other tests of this package are in internal/test/small. These read a profile of all goroutines, so they need a process of their own.

import (
	"context"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"

	_ "github.com/runnelmq/runnel/internal/test/kit" // for its flags
)

// leaks returns the text of the profile goroutineleak.
func leaks(t *testing.T) string {
	var text strings.Builder
	if err := pprof.Lookup("goroutineleak").WriteTo(&text, 1); err != nil {
		t.Error(err)
	}
	return text.String()
}

// startWaiters starts goroutines that wait for the context of a call: one directly, and one through the other. It keeps nothing.
func startWaiters(source *Source, ended *sync.WaitGroup) {
	ctx, _ := source.New()
	next := make(chan struct{})
	ended.Go(func() {
		<-ctx.Done()
		close(next)
	})
	ended.Go(func() { <-next })
}

// Goroutines that the profile has taken for leaked end with the parent, and do not crash the program.
func TestLeakProfileBeforeTheParentEnds(t *testing.T) {
	parent, cancel := context.WithCancel(t.Context())
	var ended sync.WaitGroup
	startWaiters(NewSource(parent), &ended)
	for range 10 { // they must have blocked, and a bubble's goroutines are never marked
		leaks(t)
	}
	cancel()
	ended.Wait()
}

// The same holds if the profile is read at any moment, while several sources end.
func TestLeakProfileWhileParentsEnd(t *testing.T) {
	var programs sync.WaitGroup
	for range 4 {
		programs.Go(func() {
			for range 25 {
				parent, cancel := context.WithCancel(t.Context())
				var ended sync.WaitGroup
				startWaiters(NewSource(parent), &ended)
				leaks(t)
				cancel()
				ended.Wait()
			}
		})
	}
	programs.Wait()
}

// The profile does not list a goroutine that waits as the doc of Engine.Process shows.
func TestLeakProfileOmitsADerivedContext(t *testing.T) {
	parent, cancelParent := context.WithCancel(t.Context())
	defer cancelParent()
	call, _ := NewSource(parent).New()
	ctx, cancel := context.WithCancel(call)
	go func() {
		defer cancel()
		<-ctx.Done()
	}()
	for range 10 {
		if text := leaks(t); strings.Contains(text, t.Name()) {
			t.Fatal(text)
		}
	}
}
