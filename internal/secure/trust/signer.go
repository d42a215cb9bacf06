package trust

import (
	"crypto"
	"fmt"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"k8s.io/utils/lru"
)

// maxVerified is how many tokens a Signer remembers as verified. Each takes about 500 bytes.
const maxVerified = 20_000

// Login is what a signed token says. It has etcd's own claims, too, because a leader checks by
// itself the token with which a follower asks it to promote a learner.
type Login struct {
	User     string `json:"username"`
	Revision uint64 `json:"revision"` // of users and roles
	Stamp    string `json:"stamp"`    // changes with the user's password
	jwt.RegisteredClaims
}

// Signer signs and verifies login tokens. It is safe for concurrent use.
type Signer struct {
	key      crypto.Signer
	method   jwt.SigningMethod
	ttl      time.Duration
	verified *lru.Cache // by token: its Login
}

// Signer reads the private key. It returns nil if there is none.
func (t Tokens) Signer() (*Signer, error) {
	if t.KeyFile == "" {
		return nil, nil
	}
	key, err := readKey(t.KeyFile, parsePrivate)
	if err != nil {
		return nil, err
	}
	method, err := signMethod(key.Public())
	if err != nil {
		return nil, fmt.Errorf("tokens: key %s: %w", t.KeyFile, err)
	}
	return &Signer{key: key, method: jwt.GetSigningMethod(method), ttl: t.TTL, verified: lru.New(maxVerified)}, nil
}

// Sign returns a token that is valid for the TTL.
func (s *Signer) Sign(login Login) (string, error) {
	login.ExpiresAt = jwt.NewNumericDate(time.Now().Add(s.ttl))
	return jwt.NewWithClaims(s.method, login).SignedString(s.key)
}

// Verify returns what a token says, and whether it was signed with this key and has not expired.
func (s *Signer) Verify(token string) (login Login, ok bool) {
	if known, ok := s.verified.Get(token); ok {
		login = known.(Login)
		return login, time.Now().Before(login.ExpiresAt.Time)
	}
	key := func(*jwt.Token) (any, error) { return s.key.Public(), nil }
	_, err := jwt.ParseWithClaims(token, &login, key, jwt.WithValidMethods([]string{s.method.Alg()}), jwt.WithExpirationRequired())
	if err != nil {
		return Login{}, false
	}
	s.verified.Add(token, login)
	return login, true
}
