package keys

// ClusterIDOnly is the gRPC metadata key with which a Status request asks for only the cluster's
// ID. Members answer such a request without a login, since a login is valid in only one cluster.
// Plain etcd ignores the key.
const ClusterIDOnly = "fencelock-cluster-id-only"

// MemberVersion is the key of the gRPC header in which a member reports its version of fencelock, in a successful
// response to Status or LeaseGrant. A plain etcd does not send it.
const MemberVersion = "fencelock-version"

// MemberTiming is the key of the gRPC header in which a member reports its timing along with its version, in the
// form "--heartbeat 100ms --election 1s".
const MemberTiming = "fencelock-timing"

// MemberDiskFree is the key of the gRPC header in which a member reports how many bytes are free on the volume of its
// data directory, in a successful response to Status. It is missing if the member cannot tell.
const MemberDiskFree = "fencelock-disk-free"

// ConfiguredAdmins is the key of the gRPC header in which a member names the users in its --auth-admins, in a successful
// response to UserList. It refuses to delete or demote them.
const ConfiguredAdmins = "fencelock-admins-bin"

// NothingCommitted is the start of the error that a leader reports in its Status response while it cannot commit.
const NothingCommitted = "writes are waiting, but none has been committed"

// OnBehalf is the gRPC metadata key with which a member's process sends requests to that member on behalf
// of a caller. Its value contains one of the member's secrets, and must not be sent to any other member.
const OnBehalf = "fencelock-behalf-bin"

// IgnoreCertificate is the gRPC metadata key that keeps etcd from taking the common name in the connection's
// certificate as the user, whatever its value. etcd's own gateway sends it for the same reason.
const IgnoreCertificate = "grpcgateway-accept"

// LoginRequired is the gRPC metadata key that makes a member refuse a request while authentication is off, whatever its
// value. Without it, a token from the time when authentication was on would have all rights. Plain etcd ignores the key.
const LoginRequired = "fencelock-login-required"

// RequestClass is the gRPC metadata key with which a client declares the class of a request. An overloaded
// member refuses ClassNew, and admits ClassUrgent. The class has no other effect, and plain etcd ignores it.
const RequestClass = "fencelock-class"

// These are the values of RequestClass.
const (
	ClassNew    = "new"
	ClassUrgent = "urgent"
)

// ReadLimit is the gRPC metadata key with which a client lowers the number of bytes that a member may read for a
// range. Its value is in decimal. A member refuses a larger range as too large, and plain etcd ignores the key.
const ReadLimit = "fencelock-read-limit"

// NotAdmitted is the error text with which a member refuses a request that had no effect, and may succeed elsewhere
// or later. For exactly this text, etcd's client retries even a write on another member (isSafeRetryMutableRPC).
const NotAdmitted = "there is no connection available"

// LoginLease is the gRPC metadata key with which a login names the lease that its caller wants to renew, in decimal.
// Strangers cannot guess a lease's ID, so a member does not queue that password behind theirs. Plain etcd ignores the key.
const LoginLease = "fencelock-login-lease"

// LoginAtOnce is the gRPC metadata key with which a login asks not to wait for an issuer's keys, or among the passwords
// of strangers, whatever its value. A member that would have to answers with the error text LoginWouldWait instead.
// Plain etcd ignores the key.
const (
	LoginAtOnce    = "fencelock-login-at-once"
	LoginWouldWait = "the login cannot be checked at once"
)

// The error message for a failed login by JWT starts with one of these, followed by the reason.
const (
	JWTRefused    = "the JWT was refused: "           // every member would refuse the JWT
	JWTUnverified = "the JWT cannot be checked now: " // the login may succeed later or on another member
)
