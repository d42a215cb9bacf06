// Package shell writes the commands that messages and pages suggest, so that they work when they are pasted.
package shell

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Command returns a fencelock command, such as "kv get", with its arguments and flags quoted. If an argument would be taken
// for a flag, the arguments come last, after "--". So no flag may be appended to the result. It is safe to print.
func Command(name string, args []string, flags ...string) string {
	words := slices.Concat(args, flags)
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		words = slices.Concat(flags, []string{"--"}, args)
	}

	command := "fencelock " + name
	for _, word := range words {
		command += " " + quotePrintable(word)
	}
	return command
}

// quotePrintable is like Quote, but escapes what could disturb a terminal. The form $'…' needs bash, zsh or POSIX.1-2024.
func quotePrintable(word string) string {
	if utf8.ValidString(word) && !strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return Quote(word)
	}

	var escaped strings.Builder
	for _, c := range []byte(word) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			fmt.Fprintf(&escaped, `\%03o`, c)
		} else {
			escaped.WriteByte(c)
		}
	}
	return "$'" + escaped.String() + "'"
}

// Quote quotes a word for a shell, if necessary.
func Quote(word string) string {
	special := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:,@%+#", r)
	}
	if word != "" && word[0] != '#' && !strings.ContainsFunc(word, special) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
