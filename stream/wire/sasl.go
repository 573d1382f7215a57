package wire

import (
	"errors"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// authState says what a connection has to send next.
type authState int8

const (
	authenticated authState = iota
	needHandshake
	needToken
	needBareToken // after SaslHandshake v0, the token has no request header
	authFailed    // the connection closes after the response
)

// failedAuthenticationDelay slows down the guessing of passwords (connection.failed.authentication.delay.ms).
const failedAuthenticationDelay = 100 * time.Millisecond

var errCredentials = errors.New("authentication failed: invalid username or password")

func (s authState) permits(key int16) bool {
	switch kmsg.Key(key) {
	case kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate:
		return true
	}
	return s == authenticated
}

func (c *conn) saslHandshake(req *kmsg.SASLHandshakeRequest, resp *kmsg.SASLHandshakeResponse) {
	if c.auth != needHandshake {
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return
	}
	resp.SupportedMechanisms = []string{"PLAIN"}
	switch {
	case req.Mechanism != "PLAIN":
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
	case req.Version == 0:
		c.auth = needBareToken
	default:
		c.auth = needToken
	}
}

func (c *conn) saslAuthenticate(req *kmsg.SASLAuthenticateRequest, resp *kmsg.SASLAuthenticateResponse) {
	if c.auth != needToken {
		resp.ErrorCode = kerr.IllegalSaslState.Code
	} else if !c.checkToken(req.SASLAuthBytes) {
		resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, errorMessage(errCredentials)
	}
}

// checkToken ends the authentication with a PLAIN token: authorization id, user and password, separated by zero bytes.
func (c *conn) checkToken(token []byte) bool {
	c.auth = authFailed
	f := strings.SplitN(string(token), "\x00", 4)
	if len(f) != 3 || f[1] == "" || f[2] == "" || f[0] != "" && f[0] != f[1] || !c.o.Authenticate(f[1], f[2]) {
		chans.Sleep(c.ctx, failedAuthenticationDelay)
		return false
	}
	c.auth = authenticated
	c.loginTimer.Stop()
	c.settle()
	return true
}
