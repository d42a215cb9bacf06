package config

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/secure/cleartext"
)

// Config returns the configuration for client.New. It reads the TLS files only to report
// what is wrong with them; the client reads them again for each connection.
func (c Client) Config() (client.Config, error) {
	c, err := c.withTLSDir()
	if err != nil {
		return client.Config{}, err
	}
	if err := c.check(); err != nil {
		return client.Config{}, err
	}

	files := client.TLSFiles{CACert: c.CACert, Cert: c.Cert, Key: c.Key}
	if err := conn.TLSFiles(files).Check(); err != nil {
		return client.Config{}, err
	}

	return client.Config{
		Endpoints:      c.Endpoints,
		TTL:            c.TTL,
		Namespace:      c.Namespace,
		Owner:          c.Owner,
		TLSFiles:       files,
		Username:       c.User,
		Password:       c.Password,
		JWTFile:        c.JWTFile,
		RequestTimeout: c.RequestTimeout,
	}, nil
}

// check returns an error if settings contradict each other.
func (c Client) check() error {
	switch {
	case c.JWTFile != "" && (c.User != "" || c.Password != ""):
		return errors.New("--jwt-file is set together with a user or a password; the JWT names the user, so set only one of them")
	case c.User != "" && c.Password == "":
		return fmt.Errorf("user %q: no password; set %sCLIENT_PASSWORD, or client.password in the file", c.User, prefix)
	case c.User == "" && c.Password != "":
		return errors.New("a password is set without a user; set --user as well")
	case (c.Cert == "") != (c.Key == ""):
		return errors.New("--cert and --key must be given together")
	}

	if err := c.checkSchemes(); err != nil || (c.Password == "" && c.JWTFile == "") {
		return err
	}
	return cleartext.Check(c.Endpoints, c.hasTLS())
}

// checkSchemes returns an error if etcd's client would connect to an endpoint without TLS
// although TLS files are given: it uses the scheme of the first endpoint for all.
func (c Client) checkSchemes() error {
	secure, plain := "", ""
	for _, endpoint := range c.Endpoints {
		switch {
		case strings.HasPrefix(endpoint, "https:"):
			secure = endpoint
		case strings.HasPrefix(endpoint, "http:"), !c.hasTLS():
			plain = endpoint
		}
	}

	switch {
	case plain != "" && c.hasTLS():
		return fmt.Errorf("endpoint %s uses http, but TLS files are given; use https, or omit the scheme", plain)
	case plain != "" && secure != "":
		return fmt.Errorf("endpoints %s and %s: one uses TLS and the other does not; use the same scheme for all", secure, plain)
	}
	return nil
}

func (c Client) hasTLS() bool { return c.CACert != "" || c.Cert != "" }

// TLS reads the files for a single connection, such as that of a member that joins. It
// returns nil if there are none. For connections that last longer, use [Client.Config].
func (c Client) TLS() (*tls.Config, error) {
	c, err := c.withTLSDir()
	if err != nil || !c.hasTLS() {
		return nil, err
	}
	return conn.TLSFiles{CACert: c.CACert, Cert: c.Cert, Key: c.Key}.Config()
}
