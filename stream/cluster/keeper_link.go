package cluster

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
)

// keeperLink implements keeper.Transport with one connection to a Runnel, and a second one once a renewal has been late. The seeds
// may name the server and its standbys, of which only one listens.
type keeperLink struct {
	options *Options
	seeds   []string
	// isProbing says that the server may be Kafka. One broker's answer settles that, so the link does not wait for the other seeds.
	isProbing atomic.Bool

	ctx     context.Context // ends at close
	cancel  context.CancelCauseFunc
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		usual, bypass *connecting // the last attempts
	}
}

// connecting is one attempt to connect, which all calls of that time share.
type connecting struct {
	done chan struct{}
	conn *keeperConn
	err  error
}

func (c *connecting) hasFailed() bool {
	return chans.IsClosed(c.done) && (c.err != nil || c.conn.Ctx.Err() != nil)
}

func newKeeperLink(options *Options, seeds []string) *keeperLink {
	l := &keeperLink{options: options, seeds: seeds}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

func (l *keeperLink) close() {
	l.mu.Lock()
	l.cancel(kafka.ErrClosed)
	l.mu.Unlock()
	l.running.Wait()
}

func (l *keeperLink) Call(ctx context.Context, request []byte) ([]byte, error) {
	conn, err := l.connection(ctx)
	if err != nil {
		return nil, err
	}
	return keeper.CallWithBypass(ctx, request, conn.Call, l.callByBypass)
}

func (l *keeperLink) callByBypass(ctx context.Context, request []byte) ([]byte, error) {
	conn, err := l.connectionOf(ctx, &l.mu.bypass)
	if err != nil {
		return nil, err
	}
	return conn.Call(ctx, request)
}

// connection returns the open connection, or opens one.
func (l *keeperLink) connection(ctx context.Context) (*keeperConn, error) {
	return l.connectionOf(ctx, &l.mu.usual)
}

// connectionOf is connection for a field of mu. It takes mu.
func (l *keeperLink) connectionOf(ctx context.Context, last **connecting) (*keeperConn, error) {
	l.mu.Lock()
	if l.ctx.Err() != nil {
		l.mu.Unlock()
		return nil, kafka.ErrClosed
	}
	attempt := *last
	if attempt == nil || attempt.hasFailed() {
		attempt = &connecting{done: make(chan struct{})}
		*last = attempt
		l.running.Go(func() { l.connectToAny(attempt) })
	}
	l.mu.Unlock()

	if err := chans.Await(ctx, attempt.done); err != nil {
		return nil, err
	}
	return attempt.conn, attempt.err
}

// dial opens a connection for Kafka's requests to the server that runs the queues. The connection is closed when the link's own
// connection fails, because the link's pings detect a frozen server long before Kafka's requests would time out.
func (l *keeperLink) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	leader, err := l.connection(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %v", errConnect, err)
	}
	nc, err := l.options.dial(ctx, network, leader.address)
	if err != nil {
		return nil, err
	}
	return tiedConn{nc, context.AfterFunc(leader.Ctx, func() { _ = nc.Close() })}, nil
}

type tiedConn struct {
	net.Conn
	untie func() bool
}

func (c tiedConn) Close() error {
	c.untie()
	return c.Conn.Close()
}

// standbyPause is the time between two attempts at a seed that has refused.
const standbyPause = 500 * time.Millisecond

// connectToAny connects to the first seed that answers. It tries all seeds at once, because a dial to a lost machine hangs instead
// of being refused.
func (l *keeperLink) connectToAny(attempt *connecting) {
	defer close(attempt.done)
	ctx, cancel := context.WithTimeout(l.ctx, dialTimeout)
	defer cancel()
	conns := make([]*keeperConn, len(l.seeds))
	errs := make([]error, len(l.seeds))
	var all sync.WaitGroup
	var untried atomic.Int64
	untried.Store(int64(len(l.seeds)))
	for i, seed := range l.seeds {
		all.Go(func() {
			conns[i], errs[i] = l.connect(ctx, seed)
			if left := untried.Add(-1); left == 0 || (l.isProbing.Load() && errors.Is(errs[i], errNoQueueCalls)) {
				cancel()
			}
			for conns[i] == nil && ctx.Err() == nil { // a standby may take over while another seed is silent
				chans.Sleep(ctx, standbyPause)
				conns[i], _ = l.connect(ctx, seed) // the first error says more than that of a cancelled dial
			}
			cancel()
		})
	}
	all.Wait()

	conns = slices.DeleteFunc(conns, func(k *keeperConn) bool { return k == nil })
	if len(conns) == 0 {
		attempt.err = errors.Join(errs...)
		if !isAny(attempt.err, ErrAccessDenied, kafka.ErrUnsupported) {
			attempt.err = fmt.Errorf("%w: %v", keeper.ErrAway, attempt.err)
		}
		return
	}
	for _, spare := range conns[1:] {
		spare.Fail(nil)
	}
	attempt.conn = conns[0]
	l.running.Go(attempt.conn.readResponses)
	l.running.Go(attempt.conn.writeFrames)
}

func (l *keeperLink) connect(ctx context.Context, address string) (*keeperConn, error) {
	address = withKafkaPort(address)
	nc, err := l.options.dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	k := &keeperConn{nc: nc, address: address, clientID: l.options.ClientID, frames: make(chan []byte, maxUnsentCalls)}
	k.in = bufio.NewReaderSize(k, callBuffer)
	k.Caller = keeper.NewCaller(l.ctx, k)
	context.AfterFunc(k.Ctx, func() { _ = nc.Close() })

	detach := context.AfterFunc(ctx, func() { k.Fail(ctx.Err()) })
	err = k.shakeHands(ctx, address, l.options.SASL.mechanism)
	if !detach() {
		err = ctx.Err()
	}
	if err != nil {
		k.Fail(err)
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	return k, nil
}

// withKafkaPort completes a seed as franz-go does.
func withKafkaPort(seed string) string {
	if _, _, err := net.SplitHostPort(seed); err == nil {
		return seed
	}
	return net.JoinHostPort(strings.Trim(seed, "[]"), "9092")
}

// shakeHands asks for the server's version, logs in unless the mechanism is nil, and asks for the server's limit. It succeeds with a
// server of any version, since producers and consumers need the connection too.
func (k *keeperConn) shakeHands(ctx context.Context, address string, mechanism sasl.Mechanism) error {
	if err := k.askVersion(); errors.Is(err, kafka.ErrUnsupported) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w (check that Options.TLS fits the listener)", err)
	}
	if mechanism != nil {
		if err := k.logIn(ctx, address, mechanism); err != nil {
			return err
		}
	}
	pong, err := k.roundTrip(k.frame(0, keeper.RequestPing, nil))
	if err != nil && mechanism == nil {
		return fmt.Errorf("%w (if the server needs a password, set Options.SASL)", err)
	}
	if err != nil {
		return err
	}
	if len(pong) < 1+4 {
		return errors.New("the response to a ping is incomplete")
	}
	k.maxRequestBytes = int(int32(binary.BigEndian.Uint32(pong[1:])))
	return nil
}

func (k *keeperConn) roundTrip(frame []byte) ([]byte, error) {
	if _, err := k.nc.Write(frame); err != nil {
		return nil, err
	}
	_, body, err := k.readResponse()
	return body, err
}

// exchange sends one of Kafka's requests, in a version whose response has no tags in its header.
func (k *keeperConn) exchange(req kmsg.Request, resp kmsg.Response) error {
	body, err := k.roundTrip(kmsg.NewRequestFormatter(kmsg.FormatterClientID(k.clientID)).AppendRequest(nil, req, 0))
	if err != nil {
		return err
	}
	resp.SetVersion(req.GetVersion())
	return resp.ReadFrom(body)
}

var errNoQueueCalls = fmt.Errorf("%w: the server cannot be the keeper of a queue", kafka.ErrUnsupported)

func (k *keeperConn) askVersion() error {
	var resp kmsg.ApiVersionsResponse
	req := kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: keeper.Software, ClientSoftwareVersion: "1"}
	if err := k.exchange(&req, &resp); err != nil && resp.ErrorCode == 0 {
		return err
	}
	i := slices.IndexFunc(resp.ApiKeys, func(a kmsg.ApiVersionsResponseApiKey) bool { return a.ApiKey == keeper.APIKey })
	if i < 0 {
		return errNoQueueCalls
	}
	k.serverVersion = resp.ApiKeys[i].MaxVersion
	return nil
}

// logIn exchanges tokens until the mechanism is satisfied. With SCRAM, that includes the server's proof.
func (k *keeperConn) logIn(ctx context.Context, address string, mechanism sasl.Mechanism) error {
	var offered kmsg.SASLHandshakeResponse
	if err := k.exchange(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: mechanism.Name()}, &offered); err != nil {
		return err
	}
	if err := codeError(offered.ErrorCode, "SASL", nil); err != nil {
		return err
	}
	session, token, err := mechanism.Authenticate(ctx, address)
	for isDone := false; !isDone && err == nil; {
		var result kmsg.SASLAuthenticateResponse
		if err := k.exchange(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: token}, &result); err != nil {
			return err
		}
		if err := codeError(result.ErrorCode, "SASL", result.ErrorMessage); err != nil {
			return err
		}
		isDone, token, err = session.Challenge(result.SASLAuthBytes)
	}
	return err
}
