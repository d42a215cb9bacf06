package groupcommit

const MaxInFlight = maxInFlight
