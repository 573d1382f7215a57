package wire

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"regexp"
	"strings"
)

// scramIterations is the work of salting a password. It is Kafka's default, and the least that clients accept.
const scramIterations = 4096

// scram is the server's side of one login by SCRAM (RFC 5802), without channel binding. It has four messages:
//
//	client: n,,n=USER,r=NONCE            the header, which ends at the second comma, may name the user again: n,a=USER,
//	server: r=NONCES,s=SALT,i=4096       NONCES is the client's nonce, followed by the server's
//	client: c=HEADER,r=NONCES,p=PROOF    the proof shows that the client knows the password
//	server: v=SIGNATURE                  the signature shows that the server does
//
// All users have the same salt, and the password is looked up only for the proof. So no answer tells whether a user exists. As in Kafka,
// names and passwords are not normalized.
type scram struct {
	newHash  func() hash.Hash
	salt     []byte
	password func(user string) (string, bool)

	first     scramFirst
	nonces    string
	challenge string // the server's first message; "" until it is sent
}

var errSCRAMMessage = errors.New("authentication failed: the SCRAM message is malformed, or asks for channel binding or for another user")

func newSCRAM(newHash func() hash.Hash, salt []byte, password func(user string) (string, bool)) *scram {
	return &scram{newHash: newHash, salt: salt, password: password}
}

// answer handles the client's next message, and returns the server's reply. It has the signature of an exchange.
func (s *scram) answer(token string) (reply string, isDone bool, err error) {
	if s.challenge != "" {
		reply, err = s.verify(token)
		return reply, err == nil, err
	}
	if s.first, err = parseSCRAMFirst(token); err != nil {
		return "", false, err
	}
	s.nonces = s.first.nonce + rand.Text()
	s.challenge = fmt.Sprintf("r=%s,s=%s,i=%d", s.nonces, base64.StdEncoding.EncodeToString(s.salt), scramIterations)
	return s.challenge, false, nil
}

// verify checks the client's last message, and returns the server's. It does the same work for an unknown user as for a known one.
func (s *scram) verify(token string) (reply string, err error) {
	final, err := parseSCRAMFinal(token)
	// librdkafka before 2.6.1 repeats its own nonce in front of both.
	if err != nil || final.header != s.first.header || !strings.HasSuffix(final.nonces, s.nonces) {
		return "", errSCRAMMessage
	}
	password, exists := s.password(s.first.user)
	salted, err := pbkdf2.Key(s.newHash, password, s.salt, scramIterations, s.newHash().Size())
	if err != nil {
		return "", errCredentials
	}

	signed := s.first.signed + "," + s.challenge + "," + final.signed
	clientKey := s.sign(salted, "Client Key")
	storedKey := s.newHash()
	storedKey.Write(clientKey)
	proof := s.sign(storedKey.Sum(nil), signed)
	subtle.XORBytes(proof, proof, clientKey)
	if !hmac.Equal(proof, final.proof) || !exists || password == "" {
		return "", errCredentials
	}
	return "v=" + base64.StdEncoding.EncodeToString(s.sign(s.sign(salted, "Server Key"), signed)), nil
}

func (s *scram) sign(key []byte, text string) []byte {
	mac := hmac.New(s.newHash, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// The parts of the client's messages. A name has its commas and equals signs escaped. Extensions are ignored.
const (
	scramName       = `((?:[^\x00,=]|=2C|=3D)+)`
	scramNonce      = `([!-+\--~]+)`
	scramExtensions = `(?:,[A-Za-z]+=[^\x00,]+)*`
)

var (
	scramFirstForm = regexp.MustCompile(`^([ny],(?:a=` + scramName + `)?,)(n=` + scramName + `,r=` + scramNonce + scramExtensions + `)$`)
	scramFinalForm = regexp.MustCompile(`^(c=([^,]+),r=` + scramNonce + scramExtensions + `),p=([^,]+)$`)
	scramEscapes   = strings.NewReplacer("=2C", ",", "=3D", "=")
)

// scramFirst is the client's first message.
type scramFirst struct {
	header, user, nonce string
	signed              string // the message after the header
}

func parseSCRAMFirst(token string) (scramFirst, error) {
	m := scramFirstForm.FindStringSubmatch(token)
	if m == nil {
		return scramFirst{}, errSCRAMMessage
	}
	if actsAs, user := m[2], m[4]; actsAs != "" && actsAs != user {
		return scramFirst{}, errSCRAMMessage
	}
	return scramFirst{header: m[1], signed: m[3], user: scramEscapes.Replace(m[4]), nonce: m[5]}, nil
}

// scramFinal is the client's last message.
type scramFinal struct {
	header, nonces string
	proof          []byte
	signed         string // the message before the proof
}

func parseSCRAMFinal(token string) (scramFinal, error) {
	m := scramFinalForm.FindStringSubmatch(token)
	if m == nil {
		return scramFinal{}, errSCRAMMessage
	}
	header, headerErr := base64.StdEncoding.DecodeString(m[2])
	proof, proofErr := base64.StdEncoding.DecodeString(m[4])
	if headerErr != nil || proofErr != nil {
		return scramFinal{}, errSCRAMMessage
	}
	return scramFinal{signed: m[1], header: string(header), nonces: m[3], proof: proof}, nil
}
