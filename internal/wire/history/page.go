package history

import "time"

// Service and Method name the gRPC call that serves a member's history on its client port. It takes a
// [Request] and returns a [Page], each as JSON in a google.protobuf.BytesValue. A member that cannot read
// its files returns the code Aborted, with its ID in a google.protobuf.UInt64Value as the only detail.
const (
	Service = "fencelock.History"
	Method  = "Read"
)

// MaxPage is the maximum number of events that one request may ask for, and the maximum number of holders in the response.
const MaxPage = 10_000

// Subject selects locks and semaphores.
type Subject struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name,omitempty"`   // the name of one lock or semaphore
	Prefix    string `json:"prefix,omitempty"` // a name prefix, used if Name is empty
}

// Request asks one member for the newest events after Since, up to and including Until.
type Request struct {
	Subject
	Since time.Time `json:"since,omitzero"`
	Until time.Time `json:"until,omitzero"` // zero means now
	Limit int       `json:"limit"`          // 1 to MaxPage; the events of a revision stay together

	// Kinds, if not empty, selects only events of these kinds. The page then names no holders, because
	// finding them would mean decoding all other events too.
	Kinds []Kind `json:"kinds,omitempty"`

	// Brief leaves out the page's Holders if the Limit cuts it. MoreHolders then says whether there are any.
	Brief bool `json:"brief,omitempty"`

	// Through, if set, is the revision at which the period ends. In that case, Until only gives the time of that revision.
	Through int64 `json:"through,omitempty,string"`

	// Tier selects only the events that this tier keeps, from all periods for which the member has them.
	Tier Tier `json:"tier,omitempty"`
}

// Point is a revision of the store, and a time at which the store had reached it.
type Point struct {
	Revision int64     `json:"revision,string"`
	Time     time.Time `json:"time"`
}

// Span is a range of revisions that a member has recorded completely: those after From, up to and including To.
type Span struct {
	From Point `json:"from"`
	To   Point `json:"to"`

	Holders []Event `json:"holders,omitempty"` // the holders at From, if there is a gap between the previous span and this one
}

// Page is a member's answer to a [Request].
type Page struct {
	Cluster uint64 `json:"cluster,string"`
	Member  uint64 `json:"member,string"`

	Spans       []Span  `json:"spans"`                  // oldest first; empty if the member has no record of the period
	Holders     []Event `json:"holders"`                // the holders at the start of the first span
	MoreHolders bool    `json:"more_holders,omitempty"` // some holders were omitted, here or in a span
	Events      []Event `json:"events"`                 // the events of all spans, oldest first

	Begins time.Time `json:"begins,omitzero"` // when the member's whole record begins; zero if it has none

	// First is the revision at which the cluster was created empty, so that nothing precedes it. It is
	// zero if the cluster was restored, or if the member joined later.
	First int64 `json:"first,omitempty,string"`

	Cut      bool `json:"cut,omitempty"`      // the page hit its size or time limit; another request can go further back
	Thinned  bool `json:"thinned,omitempty"`  // the member has periods in a later tier than the request's
	Complete bool `json:"complete,omitempty"` // nothing has happened between the last span and the end of the period
}
