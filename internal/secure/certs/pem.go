package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/fencelock/fencelock/internal/input"
)

// maxPEM is the maximum size of a certificate, key or CA file, in bytes. The bundle of
// all public CAs is a fifth of that.
const maxPEM = 1 << 20

// ReadPEM reads a PEM file. It refuses pipes, devices and directories, which could block or never
// end. Its errors name the file and say what to do, because most TLS problems are wrong or
// half-written files. kind describes the file in errors: "certificate", "key" or "CA".
func ReadPEM(kind, path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read %s: open %s: %w", kind, path, errors.Unwrap(err))
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("read %s: %s is not a regular file: %s", kind, path, info.Mode().Type())
	}

	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", kind, err)
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(input.Text(f), maxPEM+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read %s: %w", kind, err)
	case len(text) > maxPEM:
		return nil, fmt.Errorf("read %s: %s is larger than %d bytes: is it the right file?", kind, path, maxPEM)
	case len(text) == 0:
		return nil, fmt.Errorf("read %s: %s is empty", kind, path)
	case bytes.Count(text, []byte("-----BEGIN ")) > blocks(text):
		return nil, fmt.Errorf("read %s: %s contains an incomplete PEM block: was it only partly written? "+
			"Write it again under another name, then rename it", kind, path)
	}
	return text, nil
}

// blocks returns the number of complete blocks in a PEM file. Parsers ignore incomplete blocks, so
// the second of two CAs could go missing unnoticed.
func blocks(text []byte) (n int) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		n++
	}
	return n
}

// LoadKeyPair reads a certificate and its key, and checks that they match.
func LoadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := ReadPEM("certificate", certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPEM("key", keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("certificate %s and key %s: %w", certFile, keyFile, err)
	}
	return pair, nil
}

// LoadPool reads the CAs that verify the other side's certificates.
func LoadPool(path string) (*x509.CertPool, error) {
	text, err := ReadPEM("CA", path)
	if err != nil {
		return nil, err
	}

	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("read CA: no certificate in %s; want PEM", path)
	}
	return pool, nil
}
