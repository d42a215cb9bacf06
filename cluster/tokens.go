package cluster

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client/pemfile"
)

// Tokens configures the login tokens that etcd issues. The zero Tokens selects etcd's
// simple tokens, which are random and stored in the memory of all members.
//
// With a key, the tokens are signed JWTs, which need not be stored. All members must have
// the same key.
type Tokens struct {
	KeyFile       string        // PEM of an ECDSA, RSA or Ed25519 private key
	PublicKeyFile string        // optional; must match KeyFile
	TTL           time.Duration // validity of a login; default 5 min; whole seconds
}

func (t Tokens) check() error {
	switch {
	case t == Tokens{}:
		return nil
	case t.KeyFile == "":
		return errors.New("tokens: a public key without a private one cannot sign logins; give this member the private key")
	case t.TTL < time.Second || t.TTL%time.Second != 0:
		return fmt.Errorf("tokens: TTL %v: want whole seconds, at least 1s", t.TTL)
	case strings.ContainsAny(t.KeyFile+t.PublicKeyFile, ",="):
		return fmt.Errorf("tokens: key %s: etcd does not accept file names with ',' or '='; rename it", t.KeyFile+t.PublicKeyFile)
	}
	return nil
}

// setting returns t in etcd's format. It reads the key to find out the signing method.
func (t Tokens) setting() (string, error) {
	if t == (Tokens{}) {
		return "simple", nil
	}
	key, err := readKey(t.KeyFile, parsePrivate)
	if err != nil {
		return "", err
	}
	method, err := signMethod(key)
	if err != nil {
		return "", fmt.Errorf("tokens: key %s: %w", t.KeyFile, err)
	}
	setting := fmt.Sprintf("jwt,sign-method=%s,priv-key=%s,ttl=%v", method, t.KeyFile, t.TTL)
	if t.PublicKeyFile == "" {
		return setting, nil
	}
	public, err := readKey(t.PublicKeyFile, parsePublic)
	if err != nil {
		return "", err
	}
	if own, ok := key.(interface{ Equal(crypto.PublicKey) bool }); !ok || !own.Equal(public) {
		return "", fmt.Errorf("tokens: public key %s does not belong to key %s", t.PublicKeyFile, t.KeyFile)
	}
	return setting + ",pub-key=" + t.PublicKeyFile, nil
}

// readKey reads a key file and returns the public key that parse finds in it.
func readKey(path string, parse func(der []byte) (crypto.PublicKey, error)) (crypto.PublicKey, error) {
	text, err := pemfile.Read("key", path)
	if err != nil {
		return nil, fmt.Errorf("tokens: %w", err)
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("tokens: key %s: no PEM data found", path)
	}
	key, err := parse(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("tokens: key %s: unexpected %s: %w", path, block.Type, err)
	}
	return key, nil
}

// signMethod returns the JWT algorithm for a key.
func signMethod(key crypto.PublicKey) (string, error) {
	switch key := key.(type) {
	case *ecdsa.PublicKey:
		if method := map[int]string{256: "ES256", 384: "ES384", 521: "ES512"}[key.Curve.Params().BitSize]; method != "" {
			return method, nil
		}
	case *rsa.PublicKey:
		return "RS256", nil
	case ed25519.PublicKey:
		return "EdDSA", nil
	}
	return "", fmt.Errorf("%T: want ECDSA P-256, P-384 or P-521, RSA, or Ed25519", key)
}

func parsePublic(der []byte) (crypto.PublicKey, error) { return x509.ParsePKIXPublicKey(der) }
