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

// Login holds the claims of a signed token. They include etcd's own claims, because when a follower
// asks the leader to promote a learner, etcd on the leader verifies the token itself.
type Login struct {
	User           string `json:"username"`
	Revision       uint64 `json:"revision"`         // the revision of the users and roles
	PasswordDigest string `json:"stamp"`            // changes with the user's password
	ByJWT          bool   `json:"by_jwt,omitempty"` // issued in exchange for a platform's JWT, so streams end when this token expires
	jwt.RegisteredClaims
}

// Signer signs and verifies login tokens. It is safe for concurrent use.
type Signer struct {
	key      crypto.Signer
	method   jwt.SigningMethod
	ttl      time.Duration
	verified *lru.Cache // maps a token to its Login
}

// Signer reads the private key and returns a Signer for it, or nil if no key is configured.
func (t AuthTokens) Signer() (*Signer, error) {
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

// Sign returns a token that is valid for the TTL, or until the login's own expiry if that is sooner.
func (s *Signer) Sign(login Login) (string, error) {
	if limit := time.Now().Add(s.ttl); login.ExpiresAt == nil || login.ExpiresAt.After(limit) {
		login.ExpiresAt = jwt.NewNumericDate(limit)
	}
	return jwt.NewWithClaims(s.method, login).SignedString(s.key)
}

// Verify returns a token's claims, and reports whether it was signed with this key and has not expired.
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
