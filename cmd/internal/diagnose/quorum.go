package diagnose

import "fmt"

// Voters counts the voting members of a cluster.
type Voters struct {
	All       int
	Available int // voters that respond and are not known to lack a leader
	Unknown   int // voters that are unreachable from here but not known to be down
}

// Tolerance says how many more members a cluster that has a quorum can lose.
func (v Voters) Tolerance() string {
	if v.All == 1 {
		return "There is only one voting member. Losing it would stop the cluster."
	}

	quorum := v.All/2 + 1
	if v.Available < quorum { // so some of the others must be working
		return fmt.Sprintf("%d of the %d voting members could not be confirmed as working from here. "+
			"Assume that losing one more would stop the cluster.", v.All-v.Available, v.All)
	}
	counts := fmt.Sprintf("%d of %d voting members are available, and a quorum needs %d.", v.Available, v.All, quorum)

	switch spare := v.Available - quorum; {
	case v.Available == v.All && spare > 0:
		return fmt.Sprintf("%s The cluster can tolerate losing %d of them.", counts, spare)
	case v.Available == v.All:
		return counts + " Losing either would stop the cluster."
	case spare > 0:
		return fmt.Sprintf("%s The cluster can tolerate losing %d more.", counts, spare)
	case v.Unknown > 0:
		return counts + " Assume that losing one more would stop the cluster."
	}
	return counts + " Losing one more would stop the cluster."
}
