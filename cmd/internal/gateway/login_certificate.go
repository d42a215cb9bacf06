package gateway

import (
	"net/http"

	"github.com/fencelock/fencelock/internal/secure/certs"
)

// checkCertificateUser handles a user name that comes with a client certificate and without a password. Such a name is no
// login: it says whose certificate the caller means to use. The HTTP clients leave this check to the member, because
// they cannot look into every kind of TLS context.
func checkCertificateUser(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		if user == "" || password != "" || r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
			next.ServeHTTP(w, r)
			return
		}

		if err := certs.CheckUser(r.TLS.VerifiedChains[0][0], user); err != nil {
			p := newProblem(http.StatusUnauthorized, "login", err.Error())
			w.Header().Set("WWW-Authenticate", `Basic realm="fencelock"`)
			p.respond(w, r)
			return
		}

		r = r.Clone(r.Context())
		r.Header.Del("Authorization")
		next.ServeHTTP(w, r)
	})
}
