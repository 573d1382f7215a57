package wire

import (
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
)

// authState says what a connection has to send next.
type authState int8

const (
	authenticated authState = iota
	needHandshake
	needToken
	needBareToken // after SaslHandshake v0, the tokens have no request header
	authFailed    // the connection closes after the response
)

// failedAuthenticationDelay slows down the guessing of passwords (connection.failed.authentication.delay.ms).
const failedAuthenticationDelay = 100 * time.Millisecond

var errCredentials = errors.New("authentication failed: invalid username or password")

// The names of the SASL mechanisms.
const (
	plainMechanism    = "PLAIN"
	scram256Mechanism = "SCRAM-SHA-256"
	scram512Mechanism = "SCRAM-SHA-512"
	oauthMechanism    = "OAUTHBEARER"
)

// exchange is the server's side of one login. It answers the client's next token, and reports whether that was the last.
type exchange func(token string) (reply string, isDone bool, err error)

func (s authState) permits(key int16) bool {
	switch kmsg.Key(key) {
	case kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate:
		return true
	}
	return s == authenticated
}

// requiresLogin reports whether a client is served only after it has authenticated.
func (o *Options) requiresLogin() bool { return o.Authenticate != nil || o.Password != nil }

// mechanisms returns the SASL mechanisms that a client may choose from.
func (o *Options) mechanisms() []string {
	if o.Authenticate != nil && o.Password == nil {
		return []string{plainMechanism}
	}
	all := []string{plainMechanism, scram256Mechanism, scram512Mechanism}
	if hidden.Of(o).AcceptsAnyLogin {
		all = append(all, oauthMechanism)
	}
	return all
}

func (c *conn) saslHandshake(req *kmsg.SASLHandshakeRequest, resp *kmsg.SASLHandshakeResponse) {
	isVoluntary := c.auth == authenticated && hidden.Of(&c.o).AcceptsAnyLogin
	if c.auth != needHandshake && !isVoluntary {
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return
	}
	resp.SupportedMechanisms = c.o.mechanisms()
	if !slices.Contains(resp.SupportedMechanisms, req.Mechanism) {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		return
	}
	c.exchange = c.newExchange(req.Mechanism)
	c.auth = needToken
	if req.Version == 0 {
		c.auth = needBareToken
	}
}

// newExchange begins a login with one of the server's mechanisms.
func (s *Server) newExchange(mechanism string) exchange {
	switch {
	case mechanism == plainMechanism:
		return s.o.checkPlain
	case mechanism == oauthMechanism:
		return acceptBearer
	case s.o.Password == nil:
		return func(string) (string, bool, error) { return "", false, hidden.Of(&s.o).SCRAMRefusal }
	case mechanism == scram256Mechanism:
		return newSCRAM(sha256.New, s.scramSalt, s.o.Password).answer
	}
	return newSCRAM(sha512.New, s.scramSalt, s.o.Password).answer
}

func (c *conn) saslAuthenticate(req *kmsg.SASLAuthenticateRequest, resp *kmsg.SASLAuthenticateResponse) {
	if c.auth != needToken {
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return
	}
	resp.SASLAuthBytes = c.answerToken(req.SASLAuthBytes)
	if c.auth == authFailed {
		resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, errorMessage(c.authErr)
	}
}

// answerBareToken answers a token without a request header. That form has no place for an error.
func (c *conn) answerBareToken(token []byte) {
	reply := c.answerToken(token)
	if c.auth != authFailed {
		c.out.buf = kbin.AppendBytes(c.out.buf, reply)
	}
}

// answerToken takes the next step of the login, and returns the reply.
func (c *conn) answerToken(token []byte) []byte {
	reply, isDone, err := c.exchange(string(token))
	switch {
	case err != nil:
		c.auth, c.authErr = authFailed, err
		chans.Sleep(c.ctx, failedAuthenticationDelay)
		return nil
	case isDone:
		c.auth, c.exchange = authenticated, nil
		if c.loginTimer != nil {
			c.loginTimer.Stop()
		}
		c.settle()
	}
	return []byte(reply)
}

// checkPlain is the exchange of PLAIN, which has one token: authorization id, user and password, separated by zero bytes.
func (o *Options) checkPlain(token string) (reply string, isDone bool, err error) {
	f := strings.SplitN(token, "\x00", 4)
	if len(f) != 3 || f[1] == "" || f[2] == "" || (f[0] != "" && f[0] != f[1]) || !o.isPassword(f[1], f[2]) {
		return "", false, errCredentials
	}
	return "", true, nil
}

// acceptBearer is the exchange of OAUTHBEARER in a test's broker. Its one token has fields that the byte 1 separates (RFC 7628). Any
// bearer token is accepted.
func acceptBearer(token string) (reply string, isDone bool, err error) {
	if !strings.Contains(strings.ToLower(token), "\x01auth=bearer ") {
		return "", false, errors.New("authentication failed: the client has sent no bearer token")
	}
	return "", true, nil
}

// isPassword judges the credentials of PLAIN.
func (o *Options) isPassword(user, password string) bool {
	switch {
	case o.Authenticate != nil:
		return o.Authenticate(user, password)
	case o.Password == nil:
		return hidden.Of(o).AcceptsAnyLogin
	}
	known, exists := o.Password(user)
	got, want := sha256.Sum256([]byte(password)), sha256.Sum256([]byte(known)) // so the time does not depend on where they differ
	return subtle.ConstantTimeCompare(got[:], want[:]) == 1 && exists
}
