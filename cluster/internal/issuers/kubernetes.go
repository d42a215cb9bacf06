package issuers

import (
	"context"
	"fmt"
	"strings"

	"github.com/golang-jwt/jwt/v5"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/input"
)

// Kubernetes publishes its keys in two places: at the API server, and at the URL that is the issuer's name.
//
// Most API servers list every key, while that URL may lead nowhere. On Amazon EKS it is the other way around: AWS documents
// only the issuer's URL as the source of the keys, which change every seven days, and the API server may list others
// (https://docs.aws.amazon.com/eks/latest/userguide/irsa-fetch-keys.html).
//
// So the API server's source has a fallback, which is first contacted when a JWT has none of the API server's keys. Each has its
// own goroutine and file, so an outage of one never delays the other. The fallback's URL comes only from the API server, and it is
// treated like any public issuer: it is verified with the system's CAs, and never sees the pod's token.

// newFallback returns the source for the keys at the URL that apiServer names as its issuer.
func newFallback(apiServer *source, log *zap.Logger) *source {
	s := emptySource(Issuer{URL: Kubernetes + " (at its issuer's URL)"}, log)
	s.apiServer = apiServer
	return s
}

// inUse reports whether the source's keys count, and so have to be kept up to date. A fallback's keys count
// only if they come from the issuer that the API server names now.
func (s *source) inUse() bool {
	return s.apiServer == nil || s.known.Load().hasIssuerOf(s.apiServer)
}

func (p *published) hasIssuerOf(apiServer *source) bool {
	return p.Issuer != "" && p.Issuer == apiServer.known.Load().Issuer
}

// downloadFallback is download for a fallback.
func (s *source) downloadFallback(ctx context.Context) (*published, error) {
	public := s.Issuer
	public.URL = s.apiServer.known.Load().Issuer
	if !isHTTPS(public.URL) {
		return nil, fmt.Errorf("the API server names the issuer %.200q, which is not an https URL", public.URL)
	}
	base, err := public.baseURL()
	if err != nil {
		return nil, err
	}
	return (&source{Issuer: public, base: base}).download(ctx)
}

// awaitWithFallback is await for the keys of both the API server and its fallback.
func (s *source) awaitWithFallback(ctx context.Context, enough func(*published) bool) *Refusal {
	enoughAtIssuer := func(p *published) bool { return p.hasIssuerOf(s) && enough(p) }
	if enoughAtIssuer(s.fallback.known.Load()) {
		return nil
	}

	if ctx.Err() != nil && !s.fallback.inUse() { // without the API server's answer, there is no reason to turn to the issuer
		return s.await(ctx, enough)
	}

	ctx, cancel := context.WithTimeout(ctx, maxWait) // for both waits together
	defer cancel()
	var satisfied bool
	fromAPIServer := s.await(ctx, func(p *published) bool {
		satisfied = enough(p)
		return satisfied
	})
	if satisfied {
		return nil
	}

	fromIssuer := s.fallback.await(ctx, func(p *published) bool {
		satisfied = enoughAtIssuer(p)
		return satisfied
	})
	switch {
	case satisfied:
		return nil
	case fromAPIServer != nil:
		return fromAPIServer
	case s.fallback.inUse() || s.lacksOwnKey():
		return fromIssuer
	}
	return nil // nothing suggests that the API server's list is incomplete, so its answer is final
}

// lacksOwnKey reports whether the pod's own token is a JWT that none of the API server's keys has signed.
func (s *source) lacksOwnKey() bool {
	file, err := input.ReadFile(s.JWTFile)
	if err != nil {
		return false
	}

	text := strings.TrimSpace(string(file))
	token, _, err := jwt.NewParser().ParseUnverified(text, jwt.MapClaims{})
	if err != nil {
		return false
	}
	signed, _ := s.known.Load().verify(text, token.Method.Alg(), "")
	return !signed
}
