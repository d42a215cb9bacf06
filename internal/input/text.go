package input

import (
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Text returns the text of r in UTF-8. Windows programs begin a file or a pipe with a byte order mark, which says whether it is
// UTF-8 or UTF-16. Text removes the mark. Input without one passes unchanged, and so do line endings, since every parser that
// we use accepts CRLF.
func Text(r io.Reader) io.Reader { return transform.NewReader(r, newDecoder()) }

func newDecoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }

// Decode is [Text] for input that has already been read.
func Decode(raw []byte) []byte {
	text, _, _ := transform.Bytes(newDecoder(), raw) // cannot fail: malformed UTF-16 becomes U+FFFD
	return text
}

// ReadFile returns the [Text] of a file.
func ReadFile(path string) ([]byte, error) {
	raw, err := os.ReadFile(path)
	return Decode(raw), err
}
