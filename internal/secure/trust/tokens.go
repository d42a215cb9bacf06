package trust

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

	"github.com/fencelock/fencelock/internal/secure/certs"
)

// AuthTokens names the keys that sign login tokens; see cluster.AuthTokens.
type AuthTokens struct {
	KeyFile       string
	PublicKeyFile string
	TTL           time.Duration
}

// Check checks that the settings are consistent. It does not read the files.
func (t AuthTokens) Check() error {
	switch {
	case t == AuthTokens{}:
		return nil
	case t.KeyFile == "":
		return errors.New("tokens: a public key without a private one cannot sign logins; " +
			"give this member the private key (--auth-jwt-key)")
	case t.TTL < time.Second || t.TTL%time.Second != 0:
		return fmt.Errorf("tokens: TTL %v: want whole seconds, at least 1s", t.TTL)
	case strings.ContainsAny(t.KeyFile+t.PublicKeyFile, ",="):
		return fmt.Errorf("tokens: key %s: etcd does not accept file names with ',' or '='; rename it", t.KeyFile+t.PublicKeyFile)
	}
	return nil
}

// Setting returns t in etcd's format. It reads the key to find out the signing method.
func (t AuthTokens) Setting() (string, error) {
	if t == (AuthTokens{}) {
		return "simple", nil
	}

	signer, err := t.Signer()
	if err != nil {
		return "", err
	}
	key, method := signer.key.Public(), signer.method.Alg()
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

// readKey reads a key file and returns the key that parse finds in it.
func readKey[Key any](path string, parse func(der []byte) (Key, error)) (key Key, err error) {
	text, err := certs.ReadPEM("key", path)
	if err != nil {
		return key, fmt.Errorf("tokens: %w", err)
	}

	block, _ := pem.Decode(text)
	if block == nil {
		return key, fmt.Errorf("tokens: key %s: no PEM data found", path)
	}
	key, err = parse(block.Bytes)
	if err != nil {
		return key, fmt.Errorf("tokens: key %s: unexpected %s: %w", path, block.Type, err)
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

// parsePrivate parses a private key in any of the common formats.
func parsePrivate(der []byte) (crypto.Signer, error) {
	if key, err := x509.ParsePKCS8PrivateKey(der); err == nil {
		signer, ok := key.(crypto.Signer)
		if !ok {
			return nil, errors.New("its key cannot be used for signing")
		}
		return signer, nil
	}

	if key, err := x509.ParseECPrivateKey(der); err == nil {
		return key, nil
	}
	if key, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return key, nil
	}
	return nil, errors.New("no private key in it")
}
