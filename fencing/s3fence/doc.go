// Package s3fence fences objects in Amazon S3 and in stores that speak its protocol: the
// name of the latest backup, a table's manifest, the state of a tool.
//
//	latest, err := s3fence.New(s3fence.Config{Store: bucket, Key: "db/latest", Guard: "backups/db"})
//	err = latest.Write(ctx, seq, []byte("db/2026-12-17.dump"))
//
// It works with any SDK, through an interface with two methods ([Store]), or four for
// large data ([Bucket]). Package test/integration/s3 implements them with aws-sdk-go-v2 and minio-go.
//
// The API of this package and the format that it stores are not stable in 0.1: any release may
// change them. They have not been tested against Amazon S3 itself.
//
// # How it works
//
// The fence is stored in the object itself, as about eight hundred blank lines after the
// data: a digest of the lock's name, the highest admitted token, a count of its puts, and
// random numbers that identify the last eight puts. Programs that read JSON, YAML and TOML
// in UTF-8 do not notice. If they read any other format straight from the bucket, such as an
// archive or a database, use [Large].
//
//	read     GET; refuse a token below the fence
//	write    GET; PUT the new data and a new mark, if the object still has that ETag
//	raise    GET; PUT the same data and a new mark, with the same condition
//
// A conditional put is the only way to compare and write atomically in an object store.
// The random number gives every version an ETag that no other version has had. So a put
// that was delayed by the network, or resent by a proxy, is refused whenever it arrives,
// even if it has the same token and the data is what it once was.
//
// # YAML
//
// A block scalar at the end of a document, such as one that begins with "|+", can take blank lines
// for part of its value. Such data is followed by a comment line, which ends the scalar, and which
// Read removes. If the scalar's last line has no newline, anything that follows would add one to
// its value. Write and Config.Adopt refuse that data if the scalar has a "+". Otherwise they accept it,
// because it may not be YAML at all, and a program that reads the bucket directly sees that newline.
//
// # Puts that fail
//
// After any failed put, the object is read again. 412 and 409 do not mean that nothing was written:
// a client or proxy also gets them if it resends a put whose response was lost. If the put's number
// is in the mark, the put was applied. If the mark has the previous put's number but not this
// one's, the put was not applied and never will be. If the object is unchanged, the put is retried,
// up to five times in as many seconds. If another writer came first, the operation starts over with
// backoff, and returns [fencing.ErrUnavailable] after ten seconds.
//
// So only two things prove that a write was not applied: its put was never sent, or a later
// version's mark does not list it. No response to a put is proof, not even 403, because an SDK may
// have sent the put before. In every other case the error is [fencing.ErrUncertain]: the object is
// still unchanged or cannot be read, or too many puts have followed.
//
// An abandoned put can still be applied until something else is written. So the first read of an
// Object writes the data back, and so does the next read after a [fencing.ErrUncertain]. That way,
// data that a holder has read cannot change unnoticed, provided that the holder does all its work
// through one Object at a time.
//
// # Deleted or restored objects
//
// Deleting the object, by hand or by a lifecycle rule, deletes its fence, and restoring an older
// version restores the old fence. The process remembers the last state that each holder has seen,
// and a holder that finds an earlier state gets [fencing.ErrFenceLost] from then on. This works
// across Objects whose Stores are equal (==), so create the Store once. It does not work across
// processes: in another process, an older holder is admitted again unless Verify refuses it, and
// writes with the same token can hide the loss.
//
// That memory is bounded. A new Object may know nothing of earlier ones if 100 other Stores have
// been passed to [New] in between, and the process may forget a holder once 50,000 others have
// used its fences since that holder's last operation.
//
// # Supported stores
//
// The store must refuse a PUT whose If-Match or If-None-Match does not hold, and do so
// atomically with the write. Before its first put, an Object tries both conditions on a
// separate object, KEY.fence.probe. Some stores pass that test, yet check first and write
// later; versitygw 1.7 is one. Only a race reveals that: call [Check] once for each
// store, with all addresses at which it is written to.
//
// Some stores, such as Cloudflare R2, take only one write a second to a key. There, an operation that
// soon follows another waits for up to two seconds, and an Object's first one for twice as long.
//
// # Limitations
//
// Programs that write the object without this package bypass the fence. Such a write
// removes the mark, and the next operation returns [ErrUnmarked]. If a bucket is
// replicated to another region, the copy has no fence of its own: write to only one of them.
//
// Without Verify, an invented huge token is accepted, and locks out every later holder.
// To repair that, stop all programs that use the object, write its data again without the
// blank lines, and set Config.Adopt once.
package s3fence
