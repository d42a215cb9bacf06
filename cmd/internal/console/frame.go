package console

import (
	"fmt"
	"net/http"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/internal/admin"
)

// frame is the data for page.html, the part that all pages have in common.
type frame struct {
	Template string // the name of the page's template
	Title    string // the title of the browser window
	Page     any    // the data for the page's template

	User    string
	Host    string
	Cluster string    // see clusterName
	At      time.Time // when the page was true; zero if it says nothing that can change

	Stuck int  // the number of stuck locks
	Full  bool // the NOSPACE alarm is active

	Quotas  string // which members have which quota, if they differ
	HasRoom bool   // see anyHasRoom

	// These are set only during an outage.
	Fault  string // why the locks cannot be read
	Age    string // how old the last known state is
	Read   string // when that state was read
	Unread bool   // there is no last known state

	// These count the members, and are zero if the members are unknown.
	All     int
	Up      int // members that answered
	Unasked int // members that accepted a connection but could not be queried
	Silent  int // members that could not be reached

	WrongPassword bool // the error is that a login has been refused
	ErrorStatus   int  // the HTTP status code of an error page
}

func newFrame(r *http.Request, s *snapshot) frame {
	f := frame{
		User:    auth.User(r),
		Host:    r.Host,
		Cluster: clusterName(s.members),
		At:      s.at,
		Stuck:   s.stuck,
		Full:    s.storeFull(),
		Quotas:  admin.DifferentQuotas(statesOf(s.members)),
		HasRoom: anyHasRoom(s.members),
		All:     len(s.members),
	}

	if s.outage {
		f.Fault = outageProblem(s.members).Summary + "."
		f.Age = s.describeAge()
		f.Unread = s.read.IsZero()
		if !f.Unread {
			f.Read = clock(s.read, s.at) + s.read.Format(" MST")
		}
	}

	for _, m := range s.members {
		switch {
		case m.unasked():
			f.Unasked++
		case m.Up:
			f.Up++
		default:
			f.Silent++
		}
	}
	return f
}

// ShowsLocks reports whether the page shows the state of one or more locks.
func (f frame) ShowsLocks() bool { return f.Template == "locks" || f.Template == "lock" }

// ShowsBanners reports whether an outage or a full store is announced above the page. The cluster page explains both itself.
func (f frame) ShowsBanners() bool { return f.Template != "cluster" }

// Viewer says who is looking at which console.
func (f frame) Viewer() string {
	if f.User == "" {
		return f.Host
	}
	return f.User + " at " + f.Host
}

// tab is a link in the navigation bar.
type tab struct {
	Name, Link string
	Current    bool
	Status     string // a few words beside the name
	Warn       bool   // the status needs attention
}

// Tabs returns the navigation bar.
func (f frame) Tabs() []tab {
	locks := tab{Name: "Locks", Link: Path, Current: f.ShowsLocks()}
	if f.Stuck > 0 {
		locks.Status = fmt.Sprintf("%d stuck", f.Stuck)
		locks.Warn = true
	}

	cluster := tab{Name: "Cluster", Link: Path + "/cluster", Current: f.Template == "cluster"}
	if f.All > 0 {
		cluster.Status = f.memberStatus()
		cluster.Warn = f.Fault != "" || f.Silent > 0
	}

	return []tab{
		locks,
		{Name: "Jobs", Link: Path + "/jobs", Current: f.Template == "jobs"},
		{Name: "History", Link: Path + "/history", Current: f.Template == "history"},
		cluster,
	}
}

func (f frame) memberStatus() string {
	switch {
	case f.Unasked == 0:
		return fmt.Sprintf("%d of %d responding", f.Up, f.All)
	case f.Silent == 0:
		return fmt.Sprintf("%d responding, %d unknown", f.Up, f.Unasked)
	}
	return fmt.Sprintf("%d responding, %d unknown, %d unreachable", f.Up, f.Unasked, f.Silent)
}
