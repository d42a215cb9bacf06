package conn

import (
	"encoding/base64"
	"encoding/json"
	"strings"
	"time"
)

// isSignedToken reports whether a token is a JWT.
func isSignedToken(token string) bool { return strings.Count(token, ".") == 2 }

// TokenLifetime returns how long the token of a login remains valid. Only a JWT expires. Other tokens last
// while they are in use, so for them it returns an hour.
func TokenLifetime(token string) time.Duration {
	if !isSignedToken(token) {
		return time.Hour
	}
	var claims struct {
		Exp int64 `json:"exp"`
	}
	text, err := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
	if err != nil || json.Unmarshal(text, &claims) != nil || claims.Exp == 0 {
		return time.Hour
	}
	return max(time.Until(time.Unix(claims.Exp, 0)), 0)
}
