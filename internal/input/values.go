package input

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	errDuration = errors.New("want a number with a unit, such as 200ms, 15s, 1m30s, 12h or 2d")
	errInteger  = errors.New("want a whole number")

	// withDays matches a duration that begins with days. Its groups are the sign, the number of days, and the smaller units.
	withDays = regexp.MustCompile(`^([-+]?)([0-9.]+)d([0-9.].*[^0-9])?$`)

	// leadingZeros matches the zeros before a decimal number. Its groups are the sign and the first digit that counts.
	leadingZeros = regexp.MustCompile(`^([-+]?)0[0_]*([0-9])`)
)

// Duration is like [time.ParseDuration], but a duration may begin with days of 24 hours, as in "2d", "1.5d" or "1d12h".
func Duration(text string) (time.Duration, error) {
	parts := withDays.FindStringSubmatch(text)
	if parts == nil {
		d, err := time.ParseDuration(text)
		if err != nil {
			return 0, errDuration
		}
		return d, nil
	}

	sign, days, smaller := parts[1], parts[2], parts[3]
	hourPerDay, daysErr := time.ParseDuration(days + "h")
	rest, restErr := time.ParseDuration("0s" + smaller)
	if daysErr != nil || restErr != nil || hourPerDay > (math.MaxInt64-rest)/24 {
		return 0, errDuration
	}
	if sign == "-" {
		return -(24*hourPerDay + rest), nil
	}
	return 24*hourPerDay + rest, nil
}

// Integer parses a whole number. Leading zeros do not make it octal, as they do in YAML and in pflag: 0123 is 123. Their
// unambiguous spellings are accepted, such as 1_000_000 and 0x7b.
func Integer(text string) (int64, error) {
	n, err := strconv.ParseInt(leadingZeros.ReplaceAllString(text, "$1$2"), 0, 64)
	if err != nil {
		return 0, errInteger
	}
	return n, nil
}

// Hosts splits a list of addresses or host names at commas and at white space, which none of them can contain. Nothing
// between two commas is an empty item, which may stand for an unset variable.
func Hosts(text string) []string {
	var hosts []string
	for item := range strings.SplitSeq(text, ",") {
		words := strings.Fields(item)
		if len(words) == 0 {
			words = []string{""}
		}
		hosts = append(hosts, words...)
	}
	return hosts
}

// SizeText returns a number of bytes as a setting accepts it, in the largest unit that keeps it exact: "2GiB", "1536MiB".
func SizeText(bytes int64) string {
	unit := ""
	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if bytes == 0 || bytes%1024 != 0 {
			break
		}
		bytes /= 1024
		unit = larger
	}
	return strconv.FormatInt(bytes, 10) + unit
}
