// Package logintoken tells those who have logged in to etcd how long they may use their token.
package logintoken

import (
	"encoding/base64"
	"encoding/json"
	"strings"
	"time"
)

// Signed reports whether a token is a JWT.
func Signed(token string) bool { return strings.Count(token, ".") == 2 }

// Lifetime returns how long a JWT remains valid. Other tokens do not expire while they are
// in use, so for them it returns an hour.
func Lifetime(token string) time.Duration {
	if !Signed(token) {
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
