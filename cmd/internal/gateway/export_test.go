package gateway

import (
	"time"

	"github.com/fencelock/fencelock/client"
)

// Client returns the client with which the API serves its callers.
func (a *API) Client() *client.Client { return a.client }

// MakeLoginsDue makes all cached logins due to be replaced, as if loginTTL had passed.
func (a *API) MakeLoginsDue() {
	a.logins.mu.Lock()
	defer a.logins.mu.Unlock()
	for id, cached := range a.logins.cache {
		cached.due = time.Now()
		a.logins.cache[id] = cached
	}
}

// LoginsAreDue reports whether any cached login is due to be replaced.
func (a *API) LoginsAreDue() bool {
	a.logins.mu.Lock()
	defer a.logins.mu.Unlock()
	for _, cached := range a.logins.cache {
		if !time.Now().Before(cached.due) {
			return true
		}
	}
	return false
}

// SetMaxWaiting changes how many requests can wait. It must be called before the first request.
func (a *API) SetMaxWaiting(n int) { a.waiting = newCallerQuota(n) }

// SetMaxFollowers changes how many event streams can be open. It must be called before the first request.
func (a *API) SetMaxFollowers(n int) { a.following = newCallerQuota(n) }

// SetHedging turns the hedging of the API's requests to the cluster off or on.
func (a *API) SetHedging(on bool) { a.core.Conn.SetHedging(on) }
