package gateway

// SetMaxWaiting changes how many requests can wait. It must be called before the first one.
func (a *API) SetMaxWaiting(n int) { a.waiting = newWaiterQuota(n) }

// SetFeedLimits changes how many feeds can run, and the bytes for the queues of all readers. It must
// be called before the first request.
func (a *API) SetFeedLimits(feeds, queued int) {
	a.feeds.maxFeeds = feeds
	a.feeds.maxQueued = queued
}
