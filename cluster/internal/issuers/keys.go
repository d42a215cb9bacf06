package issuers

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"math/big"
	"slices"
	"strings"

	"github.com/golang-jwt/jwt/v5"
)

// minRSABits is the shortest RSA key that RFC 7518 allows.
const minRSABits = 2048

// published holds an issuer's name and public keys. It is immutable once in use.
type published struct {
	Issuer string   `json:"issuer"` // matches the "iss" claim of the issuer's JWTs
	Keys   []webKey `json:"keys"`
}

// verify reports whether one of the keys has signed a JWT, and whether any key has keyID. An empty keyID matches all keys.
func (p *published) verify(text, algorithm, keyID string) (signed, found bool) {
	parser := jwt.NewParser(jwt.WithValidMethods(algorithms), jwt.WithStrictDecoding(), jwt.WithoutClaimsValidation())
	for _, key := range p.Keys {
		if keyID != "" && key.ID != keyID {
			continue
		}
		found = true

		if key.Algorithm != "" && key.Algorithm != algorithm {
			continue
		}
		if _, err := parser.Parse(text, func(*jwt.Token) (any, error) { return key.public() }); err == nil {
			return true, true
		}
	}
	return false, found
}

// keySet is an issuer's answer in the format of RFC 7517.
type keySet struct {
	Keys []webKey `json:"keys"` // nil if the list is missing or null
}

// usable returns the keys that can verify signatures. An empty result withdraws all of the issuer's keys, and ends the
// logins of its workloads, so it takes a well-formed set. Beside a usable key, damaged ones are ignored.
func (s keySet) usable() ([]webKey, error) {
	usable := slices.DeleteFunc(slices.Clone(s.Keys), webKey.unusable)
	switch {
	case s.Keys == nil:
		return nil, errors.New("no list of keys in it")
	case len(usable) == 0 && slices.ContainsFunc(s.Keys, webKey.damaged):
		return nil, errors.New("its keys are damaged, or not public")
	}
	return usable, nil
}

// webKey is a public key in the format of RFC 7517.
type webKey struct {
	ID        string `json:"kid,omitempty"`
	Type      string `json:"kty"`
	Use       string `json:"use,omitempty"`
	Algorithm string `json:"alg,omitempty"`
	N         string `json:"n,omitempty"`
	E         string `json:"e,omitempty"`
	Curve     string `json:"crv,omitempty"`
	X         string `json:"x,omitempty"`
	Y         string `json:"y,omitempty"`
}

var errUnusable = errors.New("not a public key for signatures")

// public returns the key in the form that verifies signatures.
func (k webKey) public() (any, error) {
	if k.Use != "" && k.Use != "sig" {
		return nil, errUnusable
	}

	switch k.Type {
	case "RSA":
		n, e := new(big.Int).SetBytes(decode(k.N)), new(big.Int).SetBytes(decode(k.E))
		if n.BitLen() >= minRSABits && e.BitLen() > 1 && e.BitLen() < 32 {
			return &rsa.PublicKey{N: n, E: int(e.Int64())}, nil
		}
	case "EC":
		curves := map[string]elliptic.Curve{"P-256": elliptic.P256(), "P-384": elliptic.P384(), "P-521": elliptic.P521()}
		if curve, ok := curves[k.Curve]; ok {
			const uncompressed = 4
			return ecdsa.ParseUncompressedPublicKey(curve, slices.Concat([]byte{uncompressed}, decode(k.X), decode(k.Y)))
		}
	case "OKP":
		if x := decode(k.X); k.Curve == "Ed25519" && len(x) == ed25519.PublicKeySize {
			return ed25519.PublicKey(x), nil
		}
	}
	return nil, errUnusable
}

func (k webKey) unusable() bool {
	_, err := k.public()
	return err != nil
}

// damaged reports whether k lacks a part that a public key of its type must have. A key that is only too short, is meant
// for encryption, or has an unknown type or curve is not damaged.
func (k webKey) damaged() bool {
	missing := func(part string) bool { return len(decode(part)) == 0 }
	switch k.Type {
	case "RSA":
		return missing(k.N) || missing(k.E)
	case "EC":
		return k.Curve == "" || missing(k.X) || missing(k.Y)
	case "OKP":
		return k.Curve == "" || missing(k.X)
	}
	return k.Type == "" || k.Type == "oct" // a symmetric key has no public part
}

// decode returns nil if text is not base64. Some issuers pad it, although they should not.
func decode(text string) []byte {
	decoded, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		return nil
	}
	return decoded
}
