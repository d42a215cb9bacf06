// Package staging prepares the first data of a member, which determines its first token.
//
// A database is staged in the data directory as origin.db, with a note of its [Origin] in origin.json.
// It is either [Empty], or a snapshot that package snapshot has edited. Its bytes are the same on every
// host, so members can compare what they start from. When they have agreed on a first start, [Apply]
// creates etcd's data from it.
package staging
