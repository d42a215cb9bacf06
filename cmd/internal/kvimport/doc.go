// Package kvimport writes the records that "fencelock kv list -o json" has printed into the fenced key-value store.
//
// An import is too large for one commit, so it finds what it can before the first write, and is safe to repeat:
//
//  1. [Read] decodes the whole input (decode.go), and sorts it by lock and key (list.go). That finds a record that appears
//     twice. Sorted input also lets batches run side by side without competing for a lock. Beyond a few MiB, the records
//     are kept in temporary files (spool.go), so the input is read only once and may be a pipe.
//  2. [Importer.Compare] reads the stored records without their locks. It finds the values that would be replaced, the
//     locks that need no write, and those that are in use.
//  3. [Plan.Write] writes each batch (batch.go) in an ordinary update, which passes the fences and waits for holders. The
//     update compares the records again, because they may have changed since step 2.
//
// An update that waits for a lock holds its other locks meanwhile. A lock that step 2 has found in use therefore gets an
// update of its own.
//
// The only memory that grows with the input is 8 bytes for each batch, and a read buffer for each sorted run.
package kvimport
