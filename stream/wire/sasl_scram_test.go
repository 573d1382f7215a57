package wire

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	saslscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// passwordOf returns a password even for the unknown user bob, which must not count.
func passwordOf(user string) (string, bool) {
	return "secret", user == "ada" || user == "a,b=ü"
}

// mechanismsOf returns PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512.
func mechanismsOf(user, password string) []sasl.Mechanism {
	auth := saslscram.Auth{User: user, Pass: password}
	return []sasl.Mechanism{plain.Auth{User: user, Pass: password}.AsMechanism(), auth.AsSha256Mechanism(), auth.AsSha512Mechanism()}
}

// produceAs sends a record through franz-go, which also verifies the server's signature.
func produceAs(t *testing.T, r *rig, mechanisms ...sasl.Mechanism) error {
	client := kit.Must(kgo.NewClient(kgo.SASL(mechanisms...),
		kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return r.dial(), nil })))(t)
	defer client.Close()
	if err := client.Ping(t.Context()); err != nil {
		return err
	}
	return client.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr()
}

// With Password, each mechanism lets a user in. A wrong password and an unknown user get the same error after the same time.
func TestPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{Password: passwordOf})
		for _, user := range []string{"ada", "a,b=ü"} {
			for _, m := range mechanismsOf(user, "secret") {
				kit.Check(t, produceAs(t, r, m))
			}
		}
		for _, m := range append(mechanismsOf("ada", "wrong"), mechanismsOf("bob", "secret")...) {
			began := time.Now()
			err := produceAs(t, r, m)
			kit.ErrorOf(t, m.Name(), err, kerr.SaslAuthenticationFailed)
			kit.Eq(t, "message", strings.Contains(err.Error(), errCredentials.Error()), true)
			kit.Eq(t, "delay", time.Since(began), failedAuthenticationDelay)
		}
		r = r.another()
		r.Write(frameOf(r.produceRequest(sizedBatch(1), 0), 1))
		kit.Eq(t, "request without a login", r.awaitClose(), 0)
	})
}

// Authenticate alone offers only PLAIN, to which a client can fall back. Beside Password it still decides about PLAIN.
func TestAuthenticateDecidesAboutPlain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ada := mechanismsOf("ada", "secret")
		r := newRig(t, rigConfig{Authenticate: onlyAda})
		kit.ErrorOf(t, "SCRAM", produceAs(t, r, ada[1]), kerr.UnsupportedSaslMechanism)
		kit.Check(t, produceAs(t, r, ada[2], ada[0]))

		r = newRig(t, rigConfig{Authenticate: func(_, _ string) bool { return false }, Password: passwordOf})
		kit.ErrorOf(t, "PLAIN", produceAs(t, r, ada[0]), kerr.SaslAuthenticationFailed)
		kit.Check(t, produceAs(t, r, ada[2]))

		kit.ErrorOf(t, "without a login", produceAs(t, newRig(t, rigConfig{}), ada[0]), kerr.IllegalSaslState)
	})
}

// SCRAM also works with the tokens of SaslHandshake v0. Nothing is served half-way, and a proof is good for one connection.
func TestSCRAMWithBareTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{Password: passwordOf})
		exchange := func(token []byte) []byte {
			r.Write(kbin.AppendBytes(nil, token))
			var size uint32
			kit.Check(t, binary.Read(r, binary.BigEndian, &size))
			reply := make([]byte, size)
			kit.Must(io.ReadFull(r, reply))(t)
			return reply
		}
		session, first, err := saslscram.Auth{Zid: "ada", User: "ada", Pass: "secret"}.AsSha256Mechanism().Authenticate(t.Context(), "")
		kit.Check(t, err)
		call[kmsg.Response](r.rawClient, &kmsg.SASLHandshakeRequest{Mechanism: scram256Mechanism})
		_, final, err := session.Challenge(exchange(first))
		kit.Check(t, err)
		isDone, _, err := session.Challenge(exchange(final))
		kit.Check(t, err)
		kit.Eq(t, "done", isDone, true)
		time.Sleep(time.Minute)
		r.put(sizedBatch(1), 0)

		halfway := func() {
			r = r.another()
			call[kmsg.Response](r.rawClient, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: scram256Mechanism})
			kit.Eq(t, "code", call[*kmsg.SASLAuthenticateResponse](r.rawClient, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: first}).ErrorCode, 0)
		}
		halfway()
		replayed := call[*kmsg.SASLAuthenticateResponse](r.rawClient, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: final})
		kit.Eq(t, "replay", replayed.ErrorCode, kerr.SaslAuthenticationFailed.Code)
		halfway()
		r.Write(frameOf(r.produceRequest(sizedBatch(1), 0), 1))
		kit.Eq(t, "request before the proof", r.awaitClose(), 0)
		halfway()
		kit.Eq(t, "silent client", r.awaitClose(), 30*time.Second)
	})
}

// The first answer is the same for every user, apart from its nonce. Malformed messages get none.
func TestSCRAMFirstMessage(t *testing.T) {
	for token, isValid := range map[string]bool{
		"n,,n=ada,r=x": true, "n,,n=bob,r=x": true, "y,,n=ada,r=x": true, "n,a=ada,n=ada,r=x,tokenauth=false": true,
		"": false, "n,,n=,r=x": false, "n,,n=ada,r=": false, "n,,n=a=b,r=x": false, "n,,m=must,n=ada,r=x": false,
		"p=tls-unique,,n=ada,r=x": false, "n,a=bob,n=ada,r=x": false, "n,,n=ada,r=x\n": false,
	} {
		reply, isDone, err := newSCRAM(sha256.New, []byte("salt"), passwordOf).answer(token)
		kit.Eq(t, token, err == nil && !isDone && strings.HasPrefix(reply, "r=x") && strings.HasSuffix(reply, ",s=c2FsdA==,i=4096"), isValid)
	}
}

// A user with an empty password cannot log in, although a client can prove that it knows that.
func TestSCRAMRefusesAnEmptyPassword(t *testing.T) {
	// HMAC pads its key with zero bytes, so this password has the proof of the empty one.
	session, first, err := saslscram.Auth{User: "ada", Pass: "\x00"}.AsSha256Mechanism().Authenticate(t.Context(), "")
	kit.Check(t, err)
	s := newSCRAM(sha256.New, []byte("salt"), func(string) (string, bool) { return "", true })
	challenge, _, err := s.answer(string(first))
	kit.Check(t, err)
	_, final, err := session.Challenge([]byte(challenge))
	kit.Check(t, err)
	_, _, err = s.answer(string(final))
	kit.ErrorOf(t, "proof", err, errCredentials)
}

// No pair of messages logs in without the password, or makes the server panic (F16).
func FuzzSCRAM(f *testing.F) {
	f.Add("n,,n=ada,r=x", "c=biws,r=NONCES,p="+base64.StdEncoding.EncodeToString(make([]byte, sha256.Size)))
	f.Add("y,a=a=2Cb,n=a=2Cb,r=x,k=v", "c=eSxhPWE9MkNiLA==,r=xNONCES,k=v,p=AA==")
	f.Fuzz(func(t *testing.T, first, final string) {
		s := newSCRAM(sha256.New, []byte("salt"), passwordOf)
		_, isDone, err := s.answer(first)
		kit.Eq(t, "done at once", isDone, false)
		if err != nil {
			return
		}
		kit.Eq(t, "parts", s.first.header+s.first.signed, first)
		_, isDone, err = s.answer(strings.ReplaceAll(final, "NONCES", s.nonces))
		kit.Eq(t, "let in", isDone || err == nil, false)
	})
}
