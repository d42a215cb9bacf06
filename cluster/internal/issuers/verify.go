// Package issuers verifies the JWTs that platforms give their workloads, and says which user a JWT stands for.
//
// A JWT is verified once, when it is exchanged for one of the members' own login tokens, which expires no later than the
// JWT. Requests carry only that token, and the verdict on a JWT is never cached.
//
// Verification is offline. One goroutine for each issuer keeps its keys up to date (source.go), and the last good ones are
// stored in the data directory. So neither a start nor a login with a known key ever waits for an issuer. If no known key has
// signed a JWT, its login asks that goroutine for a fetch, and waits briefly. Any number of such logins share one fetch a second.
// The key set of go-oidc is not used, because it does not limit its fetches, and never drops a key while signatures are good.
//
// Each well-formed key set replaces the last one, even if it is empty. An outage or a garbled answer changes nothing (keys.go).
//
// Kubernetes has two such sources of keys, because some API servers do not list them all (kubernetes.go).
//
// A JWT chooses only among the configured issuers and their published keys. Keys and URLs in its header are ignored. Errors
// quote single claims, and never the JWT or its signature.
package issuers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"go.uber.org/zap"
)

// maxSkew is how far an issuer's clock may be ahead. The expiry gets no such leeway, because a login must end with its JWT.
const maxSkew = time.Minute

// algorithms are all asymmetric. With a symmetric one, anybody who knows the public key could sign.
var algorithms = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

// Refusal explains why a JWT was rejected.
type Refusal struct {
	Kind      string // one of a fixed set of strings, independent of the client's input
	Reason    string // the message that is logged and returned to the client
	Temporary bool   // this member lacks the issuer's keys; another one may have them
}

// Refuse returns a Refusal whose kind is its format.
func Refuse(format string, args ...any) *Refusal {
	return &Refusal{Kind: format, Reason: fmt.Sprintf(format, args...)}
}

// Login is what a valid JWT proves.
type Login struct {
	User    string
	Expires time.Time
}

// Verifier verifies the JWTs of a member's issuers. It is safe for concurrent use.
type Verifier struct {
	sources []*source
	aliases []string // names of Kubernetes besides the one in its discovery document
}

// New returns a Verifier for issuers that have passed [Check]. It has no keys before [Verifier.Load] or [Verifier.Run].
func New(list []Issuer, log *zap.Logger) (*Verifier, error) {
	v := &Verifier{}
	for _, issuer := range list {
		if issuer.isAlias() {
			v.aliases = append(v.aliases, issuer.URL)
			continue
		}
		s, err := newSource(issuer.withDefaults(), log)
		if err != nil {
			return nil, err
		}
		v.sources = append(v.sources, s)
	}
	return v, nil
}

// Load reads the keys that an earlier run has stored in dir, and makes Run store them there.
func (v *Verifier) Load(dir string) {
	for _, s := range v.sources {
		s.load(dir)
		if s.fallback != nil {
			s.fallback.load(dir)
		}
	}
}

// Run keeps the keys up to date until ctx ends.
func (v *Verifier) Run(ctx context.Context) {
	var running sync.WaitGroup
	for _, s := range v.sources {
		running.Go(func() { s.run(ctx) })
		if s.fallback != nil {
			running.Go(func() { s.fallback.run(ctx) })
		}
	}
	running.Wait()
}

// MayName reports whether a password could be a JWT that stands for this user.
func (v *Verifier) MayName(user, password string) bool {
	hasPrefix := func(s *source) bool { return strings.HasPrefix(user, s.Prefix) }
	return strings.Count(password, ".") == 2 && slices.ContainsFunc(v.sources, hasPrefix)
}

// Verify returns the login that a JWT proves, or the reason for rejecting the JWT. The user need not exist.
//
// If ctx has already ended, Verify uses the known keys. If they are not enough, it asks for a fetch, and returns a temporary
// refusal without waiting.
func (v *Verifier) Verify(ctx context.Context, text string) (Login, *Refusal) {
	if len(v.sources) == 0 {
		return Login{}, Refuse("this member trusts no issuer; start the members with --jwt-issuers")
	}

	var claims jwt.RegisteredClaims
	token, _, err := jwt.NewParser().ParseUnverified(text, &exactClaims{&claims})
	if err != nil && !errors.Is(err, jwt.ErrTokenUnverifiable) { // ErrTokenUnverifiable means an unknown algorithm
		return Login{}, Refuse("it is malformed; want three parts in base64, separated by dots")
	}

	algorithm, _ := token.Header["alg"].(string)
	keyID, _ := token.Header["kid"].(string)
	if !slices.Contains(algorithms, algorithm) {
		return Login{}, Refuse("its algorithm is %.20q; want one of %s", algorithm, strings.Join(algorithms, ", "))
	}
	if _, ok := token.Header["crit"]; ok {
		return Login{}, Refuse("its header has critical extensions, which are not supported")
	}

	s, refusal := v.sourceOf(ctx, claims.Issuer)
	if refusal != nil {
		return Login{}, refusal
	}
	if refusal := s.checkSignature(ctx, text, algorithm, keyID); refusal != nil {
		return Login{}, refusal
	}
	if refusal := checkClaims(claims, s.Audience); refusal != nil {
		return Login{}, refusal
	}
	return Login{User: s.userOf(claims.Subject), Expires: claims.ExpiresAt.Time}, nil
}

// exactClaims matches claim names case-sensitively. Package json would also accept "SUB" for "sub".
type exactClaims struct{ *jwt.RegisteredClaims }

// UnmarshalJSON implements [json.Unmarshaler].
func (c *exactClaims) UnmarshalJSON(text []byte) error {
	var all map[string]json.RawMessage
	err := json.Unmarshal(text, &all)

	fields := map[string]any{
		"iss": &c.Issuer, "sub": &c.Subject, "aud": &c.Audience,
		"exp": &c.ExpiresAt, "nbf": &c.NotBefore, "iat": &c.IssuedAt,
	}
	for name, field := range fields {
		if value, ok := all[name]; ok {
			err = errors.Join(err, json.Unmarshal(value, field))
		}
	}
	return err
}

// sourceOf returns the issuer with this name. Kubernetes can rename its issuer, so an unknown name triggers a fetch,
// just as an unknown key does.
func (v *Verifier) sourceOf(ctx context.Context, name string) (*source, *Refusal) {
	var kubernetes *source
	for _, s := range v.sources {
		if s.URL == Kubernetes {
			kubernetes = s
		} else if s.URL == name {
			return s, nil
		}
	}

	if kubernetes != nil && name != "" {
		hasName := func(p *published) bool { return p.Issuer == name || slices.Contains(v.aliases, name) }
		if refusal := kubernetes.await(ctx, hasName); refusal != nil {
			return nil, refusal
		}
		if hasName(kubernetes.known.Load()) {
			return kubernetes, nil
		}
	}
	return nil, Refuse("its issuer %.200q is not among the members' --jwt-issuers", name)
}

// checkSignature returns nil if one of the issuer's keys has signed the JWT.
func (s *source) checkSignature(ctx context.Context, text, algorithm, keyID string) *Refusal {
	await := s.await
	if s.fallback != nil {
		await = s.awaitWithFallback
	}

	var signed, found bool
	refusal := await(ctx, func(p *published) bool {
		var listed bool
		signed, listed = p.verify(text, algorithm, keyID)
		found = found || listed
		return signed // a new key looks like a bad signature if it has no ID, or reuses an old key's ID
	})

	switch {
	case refusal != nil:
		return refusal
	case !found:
		return Refuse("issuer %s does not publish its key %.100q", s.URL, keyID)
	case !signed:
		return Refuse("its signature or algorithm does not match the key %.100q of issuer %s", keyID, s.URL)
	}
	return nil
}

// checkClaims checks the claims of a JWT whose signature is good.
func checkClaims(claims jwt.RegisteredClaims, audience string) *Refusal {
	now := time.Now()
	isAhead := func(date *jwt.NumericDate) bool { return date != nil && date.After(now.Add(maxSkew)) }

	switch subject := claims.Subject; {
	case subject == "":
		return Refuse("it has no subject")
	case !slices.Contains(claims.Audience, audience):
		return Refuse("the audience of %.200q is %.200s; want %q", subject, fmt.Sprintf("%q", []string(claims.Audience)), audience)
	case claims.ExpiresAt == nil:
		return Refuse("it has no expiry time (its subject is %.200q)", subject)
	case !now.Before(claims.ExpiresAt.Time):
		return Refuse("it expired at %s (its subject is %.200q); is its file still being renewed?",
			claims.ExpiresAt.UTC().Format(time.RFC3339), subject)
	case isAhead(claims.NotBefore), isAhead(claims.IssuedAt):
		return Refuse("it is not valid yet (its subject is %.200q); are the clocks of the issuer and the members right?", subject)
	}
	return nil
}
