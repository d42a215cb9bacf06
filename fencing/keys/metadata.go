package keys

// ClusterIDOnly is the key of the gRPC metadata with which a Status request asks for
// nothing but the cluster's ID. Members answer that without a login, since a login is valid
// in one cluster only. Plain etcd ignores the key.
const ClusterIDOnly = "fencelock-cluster-id-only"
