package datadir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/cluster/internal/disk"
)

// identity is the content of member.json: the member that started in this directory first.
// etcd ignores name and peers on a restart, so without this check a command for one cluster,
// run on the directory of another, would serve the other's locks.
type identity struct {
	Name  string              `json:"name"`
	Peers map[string][]string `json:"peers"` // peer URLs of all members by name, as first given

	TokenFloor int64 `json:"tokenFloor,string,omitempty"` // the last floor configured before the directory had data

	// ListenPeer is where the member listened for peers at its first start, or when it last started as the only member.
	// Other starts do not change it, so that a mistaken one never becomes the baseline.
	ListenPeer []string `json:"listenPeer,omitempty"`

	// These are the settings of the last start.
	Listen []string `json:"listen,omitempty"`
	timing
}

// timing must be the same on all members. They compare it on the first start; after that,
// each member only notices changes to its own.
type timing struct {
	Heartbeat time.Duration `json:"heartbeat,omitempty"` // in nanoseconds, like Election
	Election  time.Duration `json:"election,omitempty"`
}

// String formats t for the log.
func (t timing) String() string {
	return fmt.Sprintf("--heartbeat %v --election %v", t.Heartbeat, t.Election)
}

func identityOf(cfg Config) identity {
	return identity{
		Name:       cfg.Name,
		Peers:      cfg.Peers,
		Listen:     cfg.Listen,
		ListenPeer: cfg.ListenPeer,
		TokenFloor: cfg.TokenFloor,
		timing:     timing{cfg.Heartbeat, cfg.Election},
	}
}

// admits returns nil if the member want may use the directory of id. The list of peers may have
// changed since, but at least one of want's peers must be known, from member.json or from
// stored, the members in the database.
func (id identity) admits(want identity, stored map[string][]string) error {
	if want.Name != id.Name {
		return fmt.Errorf("%w: it belongs to member %q, and this is %q; use that name, or another directory",
			ErrForeign, id.Name, want.Name)
	}
	if err := id.checkAddress(want, stored); err != nil {
		return err
	}

	others := 0
	for name, urls := range want.Peers {
		if name == id.Name {
			continue
		}
		others++
		if knows(id.Peers, name, urls) || knows(stored, name, urls) {
			return nil
		}
	}
	if others == 0 {
		return nil
	}
	return fmt.Errorf("%w: its cluster is %v, and none of %v is in it; use those peers, or another directory",
		ErrForeign, names(id.Peers, stored), names(want.Peers))
}

// checkAddress refuses a start at the address of another member: the others would mistake the two
// for each other.
func (id identity) checkAddress(want identity, stored map[string][]string) error {
	members := stored
	if len(members) == 0 {
		members = id.Peers
	}

	for _, u := range want.Peers[id.Name] {
		for name, urls := range members {
			if name != id.Name && name != "" && slices.Contains(urls, u) { // this member is listed without a name until it has run
				return fmt.Errorf("%w: it belongs to member %q at %s, but is being started at %s, which is the address of member %q; "+
					"start each member at its own address",
					ErrForeign, id.Name, strings.Join(members[id.Name], ","), u, name)
			}
		}
	}
	return nil
}

func knows(members map[string][]string, name string, urls []string) bool {
	if _, ok := members[name]; ok {
		return true
	}
	for _, have := range members {
		for _, u := range urls {
			if slices.Contains(have, u) {
				return true
			}
		}
	}
	return false
}

func names(members ...map[string][]string) []string {
	all := map[string]bool{}
	for _, m := range members {
		for name := range m {
			all[name] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

func readIdentity(path string) (id identity, err error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return id, fmt.Errorf("%w: it holds etcd data, but no member.json", ErrForeign)
	}
	if err != nil {
		return id, fmt.Errorf("read identity: %w", err)
	}

	if err := json.Unmarshal(data, &id); err != nil || id.Name == "" {
		return id, fmt.Errorf("%w: its member.json is damaged (%v)", ErrForeign, cmp.Or(err, errors.New("it has no name")))
	}
	return id, nil
}

// identityAdvice says how to repair a damaged or missing member.json. The name is enough, since the database has the peers.
func identityAdvice(name string) string {
	return fmt.Sprintf(`if you are sure that this is the directory of member %q, write {"name":%q} into its member.json; `+
		"otherwise use another directory", name, name)
}

// writeIdentity replaces the file atomically and syncs it.
func writeIdentity(path string, id identity) error { return disk.ReplaceJSON(path, id) }
