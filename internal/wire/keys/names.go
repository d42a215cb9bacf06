package keys

import (
	"fmt"

	"github.com/fencelock/fencelock/fencing"
)

// CheckNames is [fencing.CheckName] for the names of one call. A repeated name is refused, because it is usually
// a mistake, as in a transfer from an account to itself.
func CheckNames(names []string) error {
	seen := map[string]bool{}
	for _, name := range names {
		if err := fencing.CheckName(name); err != nil {
			return err
		}
		if seen[name] {
			return fmt.Errorf("%w: lock %q is named twice", fencing.ErrInvalidName, name)
		}
		seen[name] = true
	}
	return nil
}
