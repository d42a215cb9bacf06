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
	"slices"
	"strings"

	"github.com/fencelock/fencelock/internal/input"
)

// maxPEM is the maximum size of a certificate, key or CA file, in bytes. The bundle of
// all public CAs is a fifth of that.
const maxPEM = 1 << 20

// ReadPEM reads a PEM file. It refuses pipes, devices and directories, which could block or never
// end. Its errors name the file and say what to do, because most TLS problems are wrong or
// half-written files. kind describes the file in errors: "certificate", "key" or "CA".
func ReadPEM(kind, path string) ([]byte, error) {
	raw, err := readRegular(path)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", kind, err)
	}

	text := input.Decode(raw)
	switch found := blocks(text, ""); {
	case len(text) == 0:
		return nil, fmt.Errorf("read %s: %s is empty", kind, path)
	case blocks(printable(raw), "") > found: // as after files in different encodings were joined
		return nil, fmt.Errorf("read %s: %w", kind, hiddenBlockError(path))
	case bytes.Count(text, []byte("-----BEGIN ")) > found:
		return nil, fmt.Errorf("read %s: %s contains an incomplete PEM block: was it only partly written? "+
			"Write it again under another name, then rename it", kind, path)
	}
	return text, nil
}

// CheckUndecoded returns an error if a library that parses a file's bytes as they are would miss one of the blocks whose type
// ends in suffix. A byte order mark in front of a comment does no harm. Files that cannot be read are left to [ReadPEM].
func CheckUndecoded(path, suffix string) error {
	raw, err := readRegular(path)
	if err == nil && blocks(printable(raw), suffix) > blocks(raw, suffix) {
		return hiddenBlockError(path)
	}
	return nil
}

func readRegular(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, errors.Unwrap(err))
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file: %s", path, info.Mode().Type())
	}

	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	raw, err := io.ReadAll(io.LimitReader(f, maxPEM+1))
	if len(raw) > maxPEM {
		return nil, fmt.Errorf("%s is larger than %d bytes: is it the right file?", path, maxPEM)
	}
	return raw, err
}

// blocks returns the number of complete blocks whose type ends in suffix. Parsers skip what they do not recognize, so
// one of two CAs could go missing unnoticed.
func blocks(text []byte, suffix string) (n int) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, suffix) {
			n++
		}
	}
	return n
}

// printable returns what the command of hiddenBlockError would leave of a file. It serves only to count blocks.
func printable(raw []byte) []byte {
	return slices.DeleteFunc(slices.Clone(raw), func(b byte) bool { return b != '\n' && (b < ' ' || b > '~') })
}

// hiddenBlockError names a command that keeps the file's owner and mode. The command has no backslashes or double quotes,
// which a log would escape.
func hiddenBlockError(path string) error {
	return fmt.Errorf("%s: a byte order mark, UTF-16 or other unprintable bytes hide a PEM block; "+
		"save the file as ASCII, or run: perl -lpi -e 'tr/ -~//cd' '%s'", path, strings.ReplaceAll(path, "'", `'\''`))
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
