package diagnose

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Trim removes what is easily pasted around a text and cannot be seen: white space, and characters such as a zero-width space.
func Trim(text string) string {
	return strings.TrimFunc(text, func(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) })
}

// VisibleName is like [Visible], but also quotes a name that begins or ends with a space.
func VisibleName(name string) string {
	if Trim(name) != name {
		return strconv.Quote(name)
	}
	return Visible(name)
}

// PaddedName is the warning about a name that [Trim] would change. It is a clause without a subject.
const PaddedName = "begins or ends with a space or an invisible character, which makes it a different name"

// CheckReason checks the reason that a person has given for a break. Unlike a program's, it must not be blank.
// The error is [fencing.ErrMalformed].
func CheckReason(reason string) error {
	switch {
	case Trim(reason) == "":
		return fmt.Errorf("%w: the reason is blank; say why, for the holder and the history", fencing.ErrMalformed)
	case strings.ContainsRune(reason, '\t'):
		return fmt.Errorf("%w: the reason must be one line without a tab; replace the tab with a space", fencing.ErrMalformed)
	}
	return keys.CheckBreakReason(reason)
}
