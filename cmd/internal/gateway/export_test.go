package gateway

// SetMaxWaiting changes how many requests can wait. It must be called before the first one.
func (a *API) SetMaxWaiting(n int) { a.waiting = newWaiterQuota(n) }

// SetMaxFollowers changes how many streams of events can be open. It must be called before the first one.
func (a *API) SetMaxFollowers(n int) { a.following = newWaiterQuota(n) }

// SetHedging turns the hedging of the API's requests to the cluster off or on.
func (a *API) SetHedging(on bool) { a.core.Conn.SetHedging(on) }
