package pool

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// SCRAM is defined in RFC 5802. A client's proof reveals its ClientKey to whoever has the verifier,
// and with that key the pool logs in to Postgres. A verifier alone logs nobody in.
const (
	mechanism      = "SCRAM-SHA-256"
	boundMechanism = mechanism + "-PLUS"
)

var (
	b64          = base64.StdEncoding
	verifierForm = regexp.MustCompile(`^SCRAM-SHA-256\$(\d+):([^$,]+)\$([^:]+):(.+)$`)

	errIntercepted   = errors.New("wrong channel binding")
	errWrongPassword = errors.New("wrong password")
)

// verifier is a role's rolpassword.
type verifier struct {
	iterations, salt     string
	storedKey, serverKey []byte
}

func parseVerifier(text string) (v verifier, ok bool) {
	m := verifierForm.FindStringSubmatch(text)
	if m == nil {
		return v, false
	}
	v.iterations, v.salt = m[1], m[2]
	v.storedKey, _ = b64.DecodeString(m[3])
	v.serverKey, _ = b64.DecodeString(m[4])
	return v, len(v.storedKey) == sha256.Size && len(v.serverKey) == sha256.Size
}

// mockVerifier matches no password, and does not show a client whether the role exists.
func mockVerifier(secret, role string) verifier {
	return verifier{iterations: "4096", salt: b64.EncodeToString(sign([]byte(secret), role)[:16])}
}

func sign(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

// mask turns a ClientKey into a proof, and a proof into the key.
func (v verifier) mask(b []byte, exchange string) []byte {
	out := sign(v.storedKey, exchange)
	subtle.XORBytes(out, out, b)
	return out
}

// boundData returns what a client that chose this mechanism and flag must sign after its header.
func boundData(name, flag string, binding []byte) ([]byte, error) {
	switch {
	case name == boundMechanism && flag == "p=tls-server-end-point" && binding != nil:
		return binding, nil
	case name == mechanism && flag == "y" && binding != nil: // it was told that the pool has no channel binding
		return nil, errIntercepted
	case name == mechanism && (flag == "y" || flag == "n"):
		return nil, nil
	}
	return nil, errMalformed
}

// challenge authenticates a client, and returns its ClientKey. With a binding, it offers channel binding.
func (v verifier) challenge(client wire, binding []byte) ([]byte, error) {
	ask := func(m pgproto3.Message) ([]byte, error) {
		_ = client.send(m)
		kind, body, err := client.receive(maxLoginMessage)
		if err == nil && kind != 'p' {
			err = errMalformed
		}
		return body, err
	}
	offered := []string{mechanism}
	if binding != nil {
		offered = []string{boundMechanism, mechanism}
	}
	body, err := ask(&pgproto3.AuthenticationSASL{AuthMechanisms: offered})
	if err != nil {
		return nil, err
	}
	name, rest := cString(body)
	first := strings.Split(string(rest[min(4, len(rest)):]), ",") // binding, identity, user, nonce
	if len(first) < 4 || first[1] != "" || !strings.HasPrefix(first[3], "r=") {
		return nil, errMalformed
	}
	bound, err := boundData(string(name), first[0], binding)
	if err != nil {
		return nil, err
	}
	nonce := first[3] + rand.Text()
	offer := nonce + ",s=" + v.salt + ",i=" + v.iterations
	if body, err = ask(&pgproto3.AuthenticationSASLContinue{Data: []byte(offer)}); err != nil {
		return nil, err
	}
	final, encoded, _ := strings.Cut(string(body), ",p=")
	proof, err := b64.DecodeString(encoded)
	channel, signedNonce, _ := strings.Cut(final, ",")
	if err != nil || len(proof) != sha256.Size || signedNonce != nonce {
		return nil, errMalformed
	}
	if channel != "c="+b64.EncodeToString(append([]byte(first[0]+",,"), bound...)) {
		return nil, errIntercepted
	}
	exchange := strings.Join(first[2:], ",") + "," + offer + "," + final
	key := v.mask(proof, exchange)
	if stored := sha256.Sum256(key); !hmac.Equal(stored[:], v.storedKey) {
		return nil, errWrongPassword
	}
	return key, client.send(&pgproto3.AuthenticationSASLFinal{Data: []byte("v=" + b64.EncodeToString(sign(v.serverKey, exchange)))})
}

// answer returns the pool's reply to an authentication request of Postgres, or nil if none is due.
// It need not check the server's signature, because TLS has verified the server.
func (v verifier) answer(request []byte, key []byte, nonce string) (pgproto3.Message, error) {
	first := "n=,r=" + nonce
	if len(request) < 4 {
		return nil, errMalformed
	}
	switch request[3] {
	case pgproto3.AuthTypeOk, pgproto3.AuthTypeSASLFinal:
		return nil, nil
	case pgproto3.AuthTypeSASL:
		return &pgproto3.SASLInitialResponse{AuthMechanism: mechanism, Data: []byte("n,," + first)}, nil
	case pgproto3.AuthTypeSASLContinue:
		offer := string(request[4:])
		final := "c=biws," + strings.Split(offer, ",")[0]
		return &pgproto3.SASLResponse{Data: []byte(final + ",p=" + b64.EncodeToString(v.mask(key, first+","+offer+","+final)))}, nil
	}
	return nil, ownError(notAuthorized, "pg_hba.conf asks for another method than scram-sha-256, which the pooled port needs; use the direct port")
}
