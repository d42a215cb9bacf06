package keys

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Outermost sorts name prefixes, and drops those that lie within another one.
func Outermost(prefixes []string) []string {
	var list []string
	for _, p := range slices.Sorted(slices.Values(prefixes)) {
		if len(list) == 0 || !strings.HasPrefix(p, list[len(list)-1]) {
			list = append(list, p)
		}
	}
	return list
}

// NeededAccess describes the narrowest grant that covers the given names or name prefixes.
func NeededAccess(names ...string) string {
	var prefixes []string
	for _, name := range names {
		slash := strings.LastIndexByte(name, '/')
		if slash < 0 {
			return fmt.Sprintf("access to all locks, because %q has no prefix that ends with a slash", name)
		}
		prefixes = append(prefixes, name[:slash+1])
	}

	var phrases []string
	for _, prefix := range Outermost(prefixes) {
		phrases = append(phrases, "the prefix "+strconv.Quote(prefix))
	}
	return "access to " + strings.Join(phrases, " and ")
}
