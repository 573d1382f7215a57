package keeper

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// On a slow link, one message can occupy a connection for longer than a lease. This file has what a transport does about that: it
// tells the takes that wait, and it sends renewals past the message.

// delayKey is the key of a context's func(), which a transport calls repeatedly while the call's reply may be held up by other bytes
// or by its own size. The function does not block, and is not called after the call has returned.
type delayKey struct{}

func delayHookOf(ctx context.Context) func() {
	hook, _ := ctx.Value(delayKey{}).(func())
	return hook
}

// ReportDelay tells the call with this context each second that its reply is ready and held up, until stop is called. It does
// so only while the link isSlow, since smaller takes do not help against a slow broker.
func ReportDelay(ctx context.Context, isSlow func() bool) (stop func()) {
	hook := delayHookOf(ctx)
	if hook == nil {
		return func() {}
	}
	return whenLate(ctx, time.Second, func(ctx context.Context) {
		for ctx.Err() == nil {
			if isSlow() {
				hook()
			}
			chans.Sleep(ctx, time.Second)
		}
	})
}

// whenLate runs fn on a goroutine after d, unless stop is called first. stop ends fn's context, and waits for fn.
func whenLate(ctx context.Context, d time.Duration, fn func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Add(1)
	timer := time.AfterFunc(d, func() {
		defer running.Done()
		fn(ctx)
	})
	return func() {
		cancel()
		if !timer.Stop() {
			running.Wait()
		}
	}
}

// bypassAfter is how long a renewal waits on its usual connection. With the default lease, 17 seconds are left for the other one.
const bypassAfter = 3 * time.Second

// CallFunc is the method of a Transport.
type CallFunc func(ctx context.Context, request []byte) ([]byte, error)

// CallWithBypass sends a request by usual. If it is a renewal whose reply is late, it is also sent by bypass, which should use another
// connection, and the first reply counts. A renewal may run twice and in any order, since it never shortens or revives a lease.
func CallWithBypass(ctx context.Context, request []byte, usual, bypass CallFunc) ([]byte, error) {
	if !isRenewal(request) {
		return usual(ctx, request)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var bypassed []byte
	stop := whenLate(ctx, bypassAfter, func(ctx context.Context) {
		reply, err := bypass(ctx, request)
		for errors.Is(err, ErrAway) && chans.Sleep(ctx, retryBackoff.Longest) {
			reply, err = bypass(ctx, request)
		}
		if err == nil {
			bypassed = reply
			cancel()
		}
	})
	reply, err := usual(ctx, request)
	stop()
	if bypassed != nil {
		return bypassed, nil
	}
	return reply, err
}

var renewKind, holdKind = kindOf((*renewCall)(nil)), kindOf((*holdCall)(nil))

func isRenewal(request []byte) bool {
	kind, _ := binary.Varint(request)
	return int(kind) == renewKind || int(kind) == holdKind
}
