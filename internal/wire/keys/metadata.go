package keys

// ClusterIDOnly is the key of the gRPC metadata with which a Status request asks for
// nothing but the cluster's ID. Members answer that without a login, since a login is valid
// in one cluster only. Plain etcd ignores the key.
const ClusterIDOnly = "fencelock-cluster-id-only"

// MemberVersion is the key of the gRPC header in which a member reports its version of fencelock, in the response
// to a Status request. Plain etcd does not send it.
const MemberVersion = "fencelock-version"

// OnBehalf is the key of the gRPC metadata with which a member's process makes requests to that member on
// behalf of a caller. Its value contains a secret of the member, and must not be sent to any other.
const OnBehalf = "fencelock-behalf-bin"

// RequestClass is the key of the gRPC metadata with which a client says what class of work a request is. A member that
// is behind refuses ClassNew, and admits ClassUrgent. The class has no other effect, and plain etcd ignores it.
const RequestClass = "fencelock-class"

// These are the values of RequestClass.
const (
	ClassNew    = "new"
	ClassUrgent = "urgent"
)

// NotAdmitted is the text with which a member refuses a request that has had no effect, and may succeed elsewhere or later.
// For exactly this text, etcd's client repeats even a write with another member (isSafeRetryMutableRPC).
const NotAdmitted = "there is no connection available"
