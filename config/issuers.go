package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/input"
)

// parseIssuer parses one item of --jwt-issuers: a URL or "kubernetes", and then options, separated by spaces.
func parseIssuer(text string) (cluster.Issuer, error) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return cluster.Issuer{}, errors.New(`want "kubernetes" or a URL`)
	}

	issuer := cluster.Issuer{URL: words[0]}
	options := map[string]*string{
		"prefix":   &issuer.Prefix,
		"audience": &issuer.Audience,
		"cacert":   &issuer.CAFile,
		"jwt-file": &issuer.JWTFile,
		"alias-of": &issuer.AliasOf,
	}
	for _, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		field, ok := options[name]
		if !ok || value == "" || *field != "" {
			const want = "prefix=, audience=, cacert=, jwt-file= or alias-of="
			return cluster.Issuer{}, fmt.Errorf("option %q: want %s, once each and with a value", word, want)
		}
		if field == &issuer.CAFile || field == &issuer.JWTFile {
			var err error
			if value, err = input.Path(value); err != nil {
				return cluster.Issuer{}, fmt.Errorf("option %q: %w", word, err)
			}
		}
		*field = value
	}
	return issuer, nil
}

func checkIssuer(text string) error {
	_, err := parseIssuer(text)
	return err
}

// issuers returns the issuers of s, or the error of the first that cannot be parsed.
func (s Server) issuers() (list []cluster.Issuer, _ error) {
	for _, text := range s.Issuers {
		issuer, err := parseIssuer(text)
		if err != nil {
			return nil, fmt.Errorf("issuer %q: %w", text, err)
		}
		list = append(list, issuer)
	}
	return list, nil
}
