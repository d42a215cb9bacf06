package keys

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math"
	"strconv"
	"time"
)

// MaxRemember is the longest time for which a request ID can be remembered, about 292 years.
const MaxRemember = math.MaxInt64 / time.Second * time.Second

// RequestValue is the value of [Space.Request]: the outcome of the update that had this request ID. It is stored as
//
//	<seconds to remember> <digest in unpadded base64> <result>
//
// It has no timestamp, because the writer's clock may be wrong. The key is never rewritten, so the members count its age
// from its mod revision.
type RequestValue struct {
	Remember time.Duration     // whole seconds, from 1 to MaxRemember
	Digest   [sha256.Size]byte // of the request's input
	Result   []byte
}

// Encode returns the stored form of v.
func (v RequestValue) Encode() string {
	return fmt.Sprintf("%d %s %s", v.Remember/time.Second, base64.RawStdEncoding.EncodeToString(v.Digest[:]), v.Result)
}

// ParseRequest is the inverse of [RequestValue.Encode]. The result shares its memory with value.
func ParseRequest(value []byte) (RequestValue, error) {
	if fields := bytes.SplitN(value, []byte(" "), 3); len(fields) == 3 {
		seconds, badTime := strconv.ParseUint(string(fields[0]), 10, 64)
		digest, badDigest := base64.RawStdEncoding.DecodeString(string(fields[1]))
		if badTime == nil && badDigest == nil && seconds > 0 && seconds <= uint64(MaxRemember/time.Second) && len(digest) == sha256.Size {
			return RequestValue{Remember: time.Duration(seconds) * time.Second, Digest: [sha256.Size]byte(digest), Result: fields[2]}, nil
		}
	}
	return RequestValue{}, fmt.Errorf("the outcome %s of a request ID is not valid: it was written by something other than fencelock",
		show(string(value)))
}
