package disk

// LogReserve is room for four of the files that etcd allocates for its log. A member exits if etcd finds its disk full, so
// other files leave that much free, plus the size of the database: a defragmentation, or a snapshot from the leader, makes a second one.
const LogReserve = 256 << 20
