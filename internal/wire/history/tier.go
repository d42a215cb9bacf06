package history

// Tier says how much of a period's history a member still has. When a period leaves a tier because of its age or size, the
// next tier takes over some of its events. Each tier has its own size limit, so that a flood of ordinary events cannot push
// out the events that a later tier keeps.
type Tier int

// The tiers, from the newest events to the oldest.
const (
	Everything       Tier = iota
	BreaksAndActions      // any user can break its own locks
	Actions               // any user can purge its own records
	PrivilegedActions

	LastTier = PrivilegedActions
)

// KeepsAll reports whether the tier has all events of a kind.
func (t Tier) KeepsAll(kind Kind) bool {
	return t == Everything || (kind == Broken && t == BreaksAndActions) || (kind == Admin && t <= Actions)
}

// Keeps reports whether the tier has an event.
func (t Tier) Keeps(e Event) bool {
	return t.KeepsAll(e.Kind) || (e.Kind == Admin && e.Action != "purge")
}
