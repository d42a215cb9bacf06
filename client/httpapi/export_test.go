package httpapi

// SetMaxWaiting changes how many requests can wait. It must be called before the first one.
func (a *API) SetMaxWaiting(n int) { a.waiting = newWaiterQuota(n) }
