package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/address"
	"github.com/fencelock/fencelock/cluster/internal/datadir"
	"github.com/fencelock/fencelock/cluster/internal/issuers"
	"github.com/fencelock/fencelock/cluster/internal/staging"
	"github.com/fencelock/fencelock/internal/logqueue"
	"github.com/fencelock/fencelock/internal/secure/trust"
)

// These are the defaults for the corresponding fields of [Config]. The timing, the quota and the login lifetime match etcd's defaults.
const (
	DefaultDataDir     = "fencelock-data"
	DefaultHeartbeat   = 100 * time.Millisecond
	DefaultElection    = time.Second
	DefaultQuota       = 2 << 30
	DefaultRetention   = 5 * time.Minute
	DefaultDefrag      = time.Hour
	DefaultHistoryAge  = 30 * 24 * time.Hour
	DefaultHistorySize = 1 << 30
	DefaultLoginTTL    = 5 * time.Minute
)

// Config configures one member. The zero value is a cluster of one member on 127.0.0.1:2379 with
// its data in ./fencelock-data.
//
// Addresses are host:port or URLs. An address without a scheme is https if its port, for clients
// or for peers, has a certificate, and http otherwise.
//
// If the cluster has other members, a restart is refused if it turns PeerTLS on or off, changes AdvertisePeer, or
// stops listening on that address. The only member of a cluster may change all three.
type Config struct {
	Name    string // unique in the cluster; default "default"
	DataDir string // created with mode 0700 if missing; default "fencelock-data"

	ListenClient    []string // IP or localhost, and port; default 127.0.0.1:2379
	ListenPeer      []string // default 127.0.0.1:2380
	AdvertiseClient []string // where clients connect; default ListenClient
	AdvertisePeer   []string // where peers connect; default InitialCluster[Name], else ListenPeer

	// ListenHTTP lists the addresses at which the caller serves the HTTP API for this member, with ClientTLS.
	// The member does not open them. It only needs to know whether other hosts can reach them: see Insecure.
	ListenHTTP []string

	// InitialCluster maps the name of each member, including this one, to its peer addresses.
	// It must be the same on all members. If it is empty, this is the only member. It is used only
	// on the first start; after that, the members are stored in the data directory.
	InitialCluster map[string][]string
	ClusterToken   string // distinguishes clusters with the same addresses; default "fencelock"
	Existing       bool   // the cluster is already running and has added this member

	// TokenFloor is lower than all tokens of a new cluster. The default is the time of the first
	// start in microseconds since 1970, by the latest of the members' clocks. If clocks are right, the default
	// is above the tokens of every earlier cluster that made fewer than a million writes per second.
	// An explicit floor, at most MaxFloor, must be the same on all members; 1 gives the small tokens of a plain
	// etcd. A member that has data ignores the floor, and logs a warning if its tokens are lower.
	TokenFloor int64

	Heartbeat time.Duration // whole milliseconds; default 100 ms, as in etcd
	// Election is the time without a heartbeat after which a member starts an election: 1 s to 50 s,
	// and at least 5 heartbeats; default 1 s, as in etcd. It also sets the minimum TTL of the leases
	// that are requested from this member: whole seconds, at least 1.5 Election (2 s by default).
	// The members' values may differ, as they do during a change.
	Election time.Duration

	Quota     int64         // maximum size of the database in bytes; default 2 GiB, as in etcd
	Retention time.Duration // how long old revisions are kept if there is room, at least 1 s; default 5 min
	// MaxRequestBytes limits the size of a request; default 1.5 MiB, as in etcd, and at
	// most 10 MiB, above which etcd warns.
	MaxRequestBytes int
	// MaxConcurrentStreams limits the requests and streams of one connection; more wait
	// in the client. The default, 4096, is twice what a process with 1,000 waiters needs
	// at its busiest: a watch, and a renewal or request, for each.
	MaxConcurrentStreams uint32

	ClientTLS TLS

	// PeerTLS requires a CAFile, and peers must always present a certificate. A peer has unrestricted access, so its CA must
	// sign only members' certificates. Start fails if clients use the same CA, or if either CA has signed the other.
	PeerTLS TLS

	AuthTokens AuthTokens // issued to users who log in
	// Issuers sign JWTs with which users can log in. They need AuthTokens.KeyFile, and must be the same on all members.
	Issuers []Issuer

	// Admins, if not empty, makes authentication mandatory. At every start, before it serves its first client,
	// the member makes these users and root administrators, and turns authentication on. Users that do not exist are
	// added without a password. The member then refuses to turn authentication off, and to delete or demote these users.
	// The start fails if it would turn authentication on although none of them could log in.
	Admins []string

	// Insecure lets the member found a new, empty cluster that is open to other hosts. Otherwise that fails with
	// [ErrInsecure] unless every address beyond loopback has TLS and, if it is for clients, there are Admins who can log in.
	// ListenMetrics does not count. Members that restart, join, replace another or start from a snapshot need neither.
	Insecure bool

	// PasswordCost is the cost of bcrypt, 4 to 31. A higher cost makes stolen passwords
	// harder to guess, and logins more expensive. Default 10, as in etcd: about 60 ms.
	PasswordCost int

	// ListenMetrics is the host:port that serves /livez, /readyz and /metrics, without
	// TLS; default: none. If MetricsOptional is set and the port is in use, the member
	// logs that and continues without it.
	ListenMetrics   string
	MetricsOptional bool
	Namespace       string // where locks are counted; default "fencelock/"

	Defrag  Defrag
	History History

	// StartTimeout is how long a member without data waits for the other members to admit it;
	// default 60 s. It does not limit a restart, or the time to catch up.
	StartTimeout time.Duration

	// OnWait, if set, is called with a message while a start is waiting for other members, such as "m1 is waiting for
	// m2, m3: …". It is called after about a second, and again whenever those members change. It must not block.
	OnWait func(line string)

	// Logger receives the member's log from a separate goroutine, so it may block: up to 4 MiB
	// of entries are queued, and further entries are dropped and counted. Start and Close wait up to a
	// second for the queue to drain. Events in the cluster are logged at info level, and most of etcd's
	// own entries at debug level. Default: no log.
	Logger *zap.Logger

	// UnsafeNoFsync acknowledges writes before they are on disk. A crash loses them,
	// including issued tokens. It also allows an Election below 1 s. FOR TESTS ONLY, never for data.
	UnsafeNoFsync bool
}

// TLS names the PEM files of the client port or the peer port. The zero value disables TLS.
// Certificate and key are read again for each connection. So is the CA for clients; the
// CA for peers is read only when the member starts.
type TLS struct {
	CertFile, KeyFile string
	CAFile            string // verifies the other side's certificate
	ClientCertAuth    bool   // refuse connections without a certificate signed by CAFile

	// ClientCertOptional verifies a client's certificate if it has one, and lets other clients connect in order to log in.
	// While authentication is off, their requests are refused. It has no effect with ClientCertAuth, or for peers.
	ClientCertOptional bool
}

func (t TLS) files() trust.Files { return trust.Files(t) }

// AuthTokens configures the login tokens that members issue. The zero AuthTokens selects etcd's
// simple tokens, which are random and stored in the memory of all members.
//
// With a key, the tokens are signed JWTs, which need not be stored. All members must have
// the same key.
type AuthTokens struct {
	KeyFile       string        // PEM of an ECDSA, RSA or Ed25519 private key
	PublicKeyFile string        // optional; must match KeyFile
	TTL           time.Duration // validity of a login; default 5 min; whole seconds
}

// Issuer is a platform, such as Kubernetes, with whose JWTs users can log in. A JWT identifies the existing user whose
// name is Prefix followed by the JWT's subject, as docs/operations/security.md describes.
type Issuer struct {
	// URL is the issuer's name in its JWTs. It begins with https://, and serves OpenID Connect discovery.
	// "kubernetes" stands for the cluster that this process's pod runs in.
	URL      string
	Prefix   string // ends with a slash, and overlaps no other issuer's; default for Kubernetes "k8s/"
	Audience string // must be among a JWT's audiences; default "fencelock"
	CAFile   string // verifies the issuer's certificate; default: the system's CAs, or the pod's for Kubernetes
	JWTFile  string // holds a JWT to present to the issuer's own host and port; default: none, or the pod's for Kubernetes
	// AliasOf is empty or "kubernetes". With "kubernetes", URL is a second issuer name that is accepted in Kubernetes'
	// JWTs, as needed while that issuer is being renamed. An alias is never contacted, and its other fields must be empty.
	AliasOf string
}

func (c Config) issuers() (list []issuers.Issuer) {
	for _, issuer := range c.Issuers {
		list = append(list, issuers.Issuer(issuer))
	}
	return list
}

func (c Config) checkIssuers() error {
	if len(c.Issuers) > 0 && c.AuthTokens.KeyFile == "" {
		return errors.New("issuers: logins by JWT need a key that signs login tokens; give all members the same --auth-jwt-key, " +
			`such as the jwt.key of "fencelock cert create", which --tls-dir finds by itself`)
	}
	if len(c.Issuers) > 0 && c.ClientTLS.CertFile != "" && c.ClientTLS.CAFile == "" && len(c.Admins) == 0 {
		return errors.New("issuers: until authentication is on, this member could not tell an administrator from a stranger; " +
			"add --client-cacert, which --tls-dir finds by itself, or --auth-admins")
	}
	return issuers.Check(c.issuers())
}

// Defrag says when a member defragments its database. Members do so one at a time, and a leader
// steps down first.
type Defrag struct {
	Every time.Duration // interval, aligned to the wall clock so that all members start together; default 1 h; negative: never
	Share float64       // fraction of the database that must be free; default 0.5
	Least int64         // bytes that must be free; default 64 MiB
}

// History limits the member's record of who held which lock, in the folder "history" of its data
// directory. When either limit is reached, the oldest events are removed first. Breaks and administrative
// actions are kept for at least a year, in parts of Size that are reserved for them.
type History struct {
	Age  time.Duration // default 30 days; negative: keep no history
	Size int64         // in bytes, at least 64 KiB; default 1 GiB
}

func (c Config) withDefaults() Config {
	c.Name = cmp.Or(c.Name, "default")
	c.DataDir = cmp.Or(c.DataDir, DefaultDataDir)
	c.ClusterToken = cmp.Or(c.ClusterToken, "fencelock")
	c.Heartbeat = cmp.Or(c.Heartbeat, DefaultHeartbeat)
	c.Election = cmp.Or(c.Election, DefaultElection)
	c.Quota = cmp.Or(c.Quota, DefaultQuota)
	c.Retention = cmp.Or(c.Retention, DefaultRetention)
	c.MaxRequestBytes = cmp.Or(c.MaxRequestBytes, 3<<19)
	c.MaxConcurrentStreams = cmp.Or(c.MaxConcurrentStreams, 4096)
	c.StartTimeout = cmp.Or(c.StartTimeout, time.Minute)
	c.PasswordCost = cmp.Or(c.PasswordCost, 10)
	c.Defrag.Every = cmp.Or(c.Defrag.Every, DefaultDefrag)
	c.Defrag.Share = cmp.Or(c.Defrag.Share, 0.5)
	c.Defrag.Least = cmp.Or(c.Defrag.Least, 64<<20)
	c.History.Age = cmp.Or(c.History.Age, DefaultHistoryAge)
	c.History.Size = cmp.Or(c.History.Size, DefaultHistorySize)

	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	if logqueue.Of(c.Logger) == nil {
		c.Logger = new(logqueue.Queue).Logger(c.Logger)
	}
	if c.AuthTokens.KeyFile != "" {
		c.AuthTokens.TTL = cmp.Or(c.AuthTokens.TTL, DefaultLoginTTL)
	}

	c.ListenClient = orList(c.ListenClient, []string{"127.0.0.1:2379"})
	c.ListenPeer = orList(c.ListenPeer, []string{"127.0.0.1:2380"})
	c.AdvertiseClient = orList(c.AdvertiseClient, c.ListenClient)
	c.AdvertisePeer = orList(orList(c.AdvertisePeer, c.InitialCluster[c.Name]), c.ListenPeer)
	if len(c.InitialCluster) == 0 {
		c.InitialCluster = map[string][]string{c.Name: c.AdvertisePeer}
	}
	return c
}

// MaxFloor is the largest TokenFloor, 2^52. It keeps tokens exact in languages without 64-bit integers.
const MaxFloor int64 = staging.MaxFloor

// Check returns an error if a setting is invalid, or contradicts another. It reads no files and
// makes no requests. [Start] and [Join] make the same checks.
func (c Config) Check() error {
	_, err := c.withDefaults().validate()
	return err
}

// StoredAddresses returns the addresses recorded in a data directory: the peer URLs of the member's first start, and
// the listen URLs of its latest start. With them, a restart needs no name lookups. They are empty if the record is damaged.
// hasData is false if a start there would be a first start. The directory is neither locked nor changed.
func StoredAddresses(dataDir string) (peer, listen []string, hasData bool) {
	return datadir.Addresses(dataDir)
}

// validate checks a Config whose defaults are filled in, and returns its addresses. It reads no files.
func (c Config) validate() (address.Set, error) {
	addrs, addrErr := c.parseAddresses()
	if addrErr == nil {
		addrErr = addrs.Check(c.Name)
	}
	return addrs, errors.Join(
		c.checkName(), c.checkAdmins(), c.checkTiming(), c.checkLimits(),
		c.ClientTLS.files().Check("client"), c.PeerTLS.files().Check("peer"), trust.AuthTokens(c.AuthTokens).Check(),
		c.checkIssuers(), addrErr,
	)
}

func (c Config) parseAddresses() (address.Set, error) {
	var first error
	parse := func(setting string, list []string, side TLS) []url.URL {
		urls, err := address.Parse(setting, list, side.files().Enabled())
		first = cmp.Or(first, err)
		return urls
	}

	a := address.Set{
		ListenClient:    parse("listen client", c.ListenClient, c.ClientTLS),
		ListenPeer:      parse("listen peer", c.ListenPeer, c.PeerTLS),
		AdvertiseClient: parse("advertise client", c.AdvertiseClient, c.ClientTLS),
		AdvertisePeer:   parse("advertise peer", c.AdvertisePeer, c.PeerTLS),
		ListenHTTP:      parse("listen HTTP", c.ListenHTTP, c.ClientTLS),
		Peers:           map[string][]url.URL{},
	}
	for name, list := range c.InitialCluster {
		a.Peers[name] = parse("peer "+name, list, c.PeerTLS)
	}
	return a, first
}

// checkFiles reads and verifies all TLS files.
func (c Config) checkFiles(addrs address.Set) error {
	if err := c.etcdFiles().Check(); err != nil {
		return err
	}

	client, peer := c.ClientTLS.files(), c.PeerTLS.files()
	if err := client.Load(); err != nil {
		return fmt.Errorf("client TLS: %w", err)
	}

	dialed := addrs.AdvertisePeer
	if len(c.InitialCluster) == 1 && !c.Existing {
		dialed = nil // the only member has no peers
	}
	if err := peer.VerifyAsPeer(dialed); err != nil {
		return fmt.Errorf("peer TLS: %w", err)
	}
	if err := trust.CheckPeerCA(peer, client); err != nil {
		return fmt.Errorf("peer TLS: %w", err)
	}
	return nil
}

// dataDir returns what the data directory has to know about its member.
func (c Config) dataDir(addrs address.Set) datadir.Config {
	peers := map[string][]string{}
	for name, urls := range addrs.Peers {
		peers[name] = address.Sorted(urls)
	}

	return datadir.Config{
		Name:       c.Name,
		Peers:      peers,
		Listen:     address.Strings(slices.Concat(addrs.ListenPeer, addrs.ListenClient)),
		ListenPeer: address.Strings(addrs.ListenPeer),
		TokenFloor: c.TokenFloor,
		Heartbeat:  c.Heartbeat,
		Election:   c.Election,
		Logger:     c.Logger,
	}
}

func (c Config) checkName() error {
	for name := range c.InitialCluster {
		if name == "" || strings.ContainsAny(name, "=, ") {
			return fmt.Errorf("member name %q: must not be empty or contain '=', ',' or spaces", name)
		}
	}
	return nil
}

// minElection is the shortest election timeout that any member can have. maxPollAge in package leases and
// minGrantedTTL in package remote rely on it. With a shorter one, ordinary slow syncs would also cost holders their locks.
const minElection = time.Second

// maxElection is etcd's limit (embed.maxElectionMs). A longer timeout would leave a
// cluster without a leader for minutes.
const maxElection = 50 * time.Second

func (c Config) checkTiming() error {
	switch {
	case c.Heartbeat < time.Millisecond || c.Heartbeat%time.Millisecond != 0:
		return fmt.Errorf("heartbeat %v: must be whole milliseconds, at least 1", c.Heartbeat)
	case c.Election < minElection && !c.UnsafeNoFsync:
		return fmt.Errorf("election timeout %v: must be at least %v, or holders could lose their locks early; "+
			"if the cluster already runs with less, stop all members, and raise --election on all of them together",
			c.Election, minElection)
	case c.Election < 5*c.Heartbeat || c.Election > maxElection:
		return fmt.Errorf("election timeout %v: must be between 5 heartbeats (%v) and %v", c.Election, 5*c.Heartbeat, maxElection)
	case c.Election%time.Millisecond != 0:
		return fmt.Errorf("election timeout %v: must be whole milliseconds", c.Election)
	case c.Retention < time.Second:
		return fmt.Errorf("retention %v: must be at least 1s", c.Retention)
	case c.StartTimeout < 0:
		return fmt.Errorf("start timeout %v: must not be negative", c.StartTimeout)
	}
	return nil
}

func (c Config) checkLimits() error {
	switch {
	case c.Quota < 0:
		return fmt.Errorf("quota %d: must not be negative", c.Quota)
	case c.TokenFloor < 0 || c.TokenFloor > MaxFloor:
		return fmt.Errorf("token floor %d: must be between 1 and %d, or 0 for the clock", c.TokenFloor, MaxFloor)
	case c.History.Size < 64<<10:
		return fmt.Errorf("history size %d: must be at least 64 KiB", c.History.Size)
	case c.PasswordCost < 4 || c.PasswordCost > 31:
		return fmt.Errorf("password cost %d: must be between 4 and 31", c.PasswordCost)
	case c.MaxRequestBytes < 0 || c.MaxRequestBytes > 10<<20:
		return fmt.Errorf("max request bytes %d: must be between 1 and %d", c.MaxRequestBytes, 10<<20)
	}
	return nil
}

func orList(v, def []string) []string {
	if len(v) == 0 {
		return def
	}
	return v
}
