package etcdinternals

// IsOutdatedMemberList reports whether etcd refused to start because its list of members differs from
// that of a peer, or because no peer knows the cluster's version yet.
func IsOutdatedMemberList(err error) bool {
	return containsAny(err.Error(), "member count is unequal", "no match found for existing member",
		"incompatible with current running cluster")
}
