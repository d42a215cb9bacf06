package locks

import (
	"encoding/base64"
	"encoding/json"
	"io"
	"strconv"
	"unicode/utf8"

	"github.com/mattn/go-runewidth"

	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/fencing/kv"
)

// These are the encodings of keys and values that are not text.
const (
	encodingUTF8   = "utf-8"
	encodingBase64 = "base64"
)

// recordKey is a record's key in a result.
type recordKey struct {
	Key         string `json:"key"`
	KeyEncoding string `json:"key_encoding,omitempty"` // "base64" if the key is not valid UTF-8
}

// record is a key with its value. Its revision is a string, like all numbers that can
// exceed 2^53.
type record struct {
	Lock string `json:"lock,omitempty"` // set only in a list of several locks
	recordKey
	Value    string `json:"value"`
	Encoding string `json:"encoding"` // the value's encoding
	Revision int64  `json:"revision,string"`

	raw    kv.Record
	base64 bool // show the value in base64 in table format
}

// recordList is the result of a list, or a part of it. In JSON, it is the array of its records.
type recordList struct {
	records      []record
	severalLocks bool
	width        int // the width of the terminal, or 0 if there is none
}

// written is the result of a put, and removed that of a delete. Neither prints anything
// in table format.
type (
	written struct {
		recordKey
		Revision int64 `json:"revision,string"`
	}
	removed struct {
		recordKey
		Deleted bool `json:"deleted"`
	}
)

func (written) Table(io.Writer) {}
func (removed) Table(io.Writer) {}

func keyOf(key string) recordKey {
	text, encoding := encode([]byte(key))
	if encoding == encodingUTF8 {
		return recordKey{Key: text}
	}
	return recordKey{text, encoding}
}

func (o *kvOptions) recordOf(r kv.Record) record {
	text, encoding := encode(r.Value)
	if o.base64 {
		text, encoding = base64.StdEncoding.EncodeToString(r.Value), encodingBase64
	}
	return record{recordKey: keyOf(r.Key), Value: text, Encoding: encoding, Revision: r.Revision, raw: r, base64: o.base64}
}

func encode(b []byte) (text, encoding string) {
	if utf8.Valid(b) {
		return string(b), encodingUTF8
	}
	return base64.StdEncoding.EncodeToString(b), encodingBase64
}

func (r record) Table(w io.Writer) { recordList{records: []record{r}}.Table(w) }

func (list recordList) MarshalJSON() ([]byte, error) { return json.Marshal(list.records) }

// Table cuts long values on a terminal. Their column is not [output.Optional], because one wide row would then hide all values.
func (list recordList) Table(w io.Writer) {
	if list.severalLocks {
		output.Row(w, "LOCK", "KEY", "VALUE")
	} else {
		output.Row(w, "KEY", "REVISION", "VALUE")
	}

	for _, r := range list.records {
		key, value := output.Visible(r.raw.Key), output.Visible(string(r.raw.Value))
		if r.base64 {
			value = r.Value
		}
		if list.width > 0 {
			value = runewidth.Truncate(value, list.width-len("  value: "), "…")
		}

		if list.severalLocks {
			output.Row(w, output.Visible(r.Lock), key, value)
		} else {
			output.Row(w, key, strconv.FormatInt(r.Revision, 10), value)
		}
	}
}
