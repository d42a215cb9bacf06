// Package yamlfile reads a YAML file that must consist of one document. YAML libraries decode the first document of a
// file and silently ignore the rest, so a file with a stray "---" would be called valid although it has no effect.
package yamlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"go.yaml.in/yaml/v3"

	"github.com/fencelock/fencelock/internal/input"
)

// Read returns the text of a file, or of stdin if path is a dash. It fails if the text has more than maxSize bytes, if it is
// not YAML, or if anything but comments and empty documents follows its first document. The limit keeps a wrong path, such
// as /dev/zero, from filling the memory.
func Read(path string, stdin io.Reader, maxSize int) ([]byte, error) {
	source := stdin
	if path != input.Stdin {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		source = f
	}

	text, err := io.ReadAll(io.LimitReader(input.Text(source), int64(maxSize)+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxSize {
		return nil, fmt.Errorf("the file is larger than %d bytes", maxSize)
	}

	documents := yaml.NewDecoder(bytes.NewReader(text))
	for first := true; ; first = false {
		var document yaml.Node
		switch err := documents.Decode(&document); {
		case errors.Is(err, io.EOF):
			return text, nil
		case err != nil && first:
			return nil, err
		case err != nil:
			return nil, fmt.Errorf(`the file goes on after its first YAML document; check the indentation, and remove any "...": %w`, err)
		case !first && document.Content[0].ShortTag() != "!!null":
			return nil, fmt.Errorf(`the file has more than one YAML document; remove the "---" before line %d`, document.Content[0].Line)
		}
	}
}
