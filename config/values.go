package config

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/fencing/keys"
)

// These are the types of values, as shown in a command's help.
const (
	kindText     = "string"
	kindBool     = "bool"
	kindList     = "list"
	kindDuration = "duration"
	kindSize     = "size"
)

// field is a pflag.Value for a field of Config.
type field[T any] struct {
	to    *T
	kind  string
	parse func(string) (T, error)
	show  func(T) string
}

func (f field[T]) Set(s string) error {
	v, err := f.parse(s)
	if err != nil {
		return err
	}
	*f.to = v
	return nil
}

func (f field[T]) String() string {
	if f.to == nil { // pflag creates zero values for comparison
		return ""
	}
	return f.show(*f.to)
}

func (f field[T]) Type() string { return f.kind }

func itself(s string) string { return s }

func text(to *string) pflag.Value {
	return checkedText(to, func(string) error { return nil })
}

func checkedText(to *string, check func(string) error) pflag.Value {
	return field[string]{to, kindText, func(s string) (string, error) { return s, check(s) }, itself}
}

// filled returns a value for text that must not be empty.
func filled(to *string) pflag.Value {
	return checkedText(to, func(s string) error {
		if s == "" {
			return errors.New("it is empty")
		}
		return nil
	})
}

func oneOf(to *string, choices ...string) pflag.Value {
	value := field[string]{to: to, kind: strings.Join(choices, "|"), show: itself}
	value.parse = func(s string) (string, error) {
		if !slices.Contains(choices, s) {
			return "", fmt.Errorf("want one of %s", strings.Join(choices, ", "))
		}
		return s, nil
	}
	return value
}

func namespace(to *string) pflag.Value {
	return checkedText(to, func(s string) error {
		_, err := keys.NewSpace(s)
		return err
	})
}

func user(to *string) pflag.Value {
	return checkedText(to, func(s string) error {
		if strings.Contains(s, ":") {
			return errors.New("want only a name; the password does not belong on a command line, set " + prefix + "CLIENT_PASSWORD")
		}
		return nil
	})
}

// memberName returns a value for names that etcd accepts.
func memberName(to *string) pflag.Value {
	return checkedText(to, func(s string) error {
		if s == "" || strings.ContainsAny(s, "=, ") {
			return errors.New("want a name without '=', ',' or spaces")
		}
		return nil
	})
}

func boolean(to *bool) pflag.Value {
	parse := func(s string) (bool, error) {
		v, err := strconv.ParseBool(s)
		if err != nil {
			return false, errors.New("want true or false")
		}
		return v, nil
	}
	return field[bool]{to, kindBool, parse, strconv.FormatBool}
}

// off is the value that disables a setting.
const off = "off"

func addressOrOff(to *string) pflag.Value {
	value := checkedText(to, func(s string) error {
		if s == off {
			return nil
		}
		u, err := ParseAddress(s)
		if err == nil && (u.Scheme != "" || u.Path != "") {
			err = fmt.Errorf("%q: want only host:port; there is no TLS", s)
		}
		return err
	}).(field[string])
	value.kind = "host:port|" + off
	return value
}

// durationOrOff returns a value that also accepts "off", which sets a negative duration.
func durationOrOff(to *time.Duration, least time.Duration) pflag.Value {
	value := duration(to, least).(field[time.Duration])
	parse, show := value.parse, value.show
	value.kind = kindDuration + "|" + off
	value.parse = func(s string) (time.Duration, error) {
		if s == off {
			return -1, nil
		}
		return parse(s)
	}
	value.show = func(d time.Duration) string {
		if d < 0 {
			return off
		}
		return show(d)
	}
	return value
}

// durationOrNone returns a value that shows zero as "".
func durationOrNone(to *time.Duration, least time.Duration) pflag.Value {
	value := duration(to, least).(field[time.Duration])
	value.show = func(d time.Duration) string {
		if d == 0 {
			return ""
		}
		return d.String()
	}
	return value
}

// duration returns a value with a minimum.
func duration(to *time.Duration, least time.Duration) pflag.Value {
	return durationBetween(to, least, math.MaxInt64)
}

// durationBetween returns a value with a minimum and a maximum.
func durationBetween(to *time.Duration, least, most time.Duration) pflag.Value {
	parse := func(s string) (time.Duration, error) {
		v, err := time.ParseDuration(s)
		switch {
		case tooLong(s, err), v > most:
			return 0, fmt.Errorf("want at most %v", most)
		case err != nil:
			return 0, errors.New("want a number with a unit, such as 15s, 1m30s or 200ms")
		case v < least && least <= 1:
			return 0, errors.New("want more than zero")
		case v < least:
			return 0, fmt.Errorf("want at least %v", least)
		}
		return v, nil
	}
	return field[time.Duration]{to, kindDuration, parse, time.Duration.String}
}

// tooLong reports whether parsing a duration failed because it is over 292 years.
func tooLong(s string, err error) bool {
	if err == nil {
		return false
	}
	unit := strings.TrimLeft(s, "0123456789")
	_, err = time.ParseDuration("1" + unit)
	return err == nil && len(unit) < len(s)
}

// maxOwner is the maximum length of an owner's name, in bytes.
const maxOwner = 255

func owner(to *string) pflag.Value {
	return checkedText(to, func(s string) error {
		switch {
		case len(s) > maxOwner:
			return fmt.Errorf("it has %d bytes; want at most %d", len(s), maxOwner)
		case !utf8.ValidString(s):
			return errors.New("it is not UTF-8 text")
		}
		return nil
	})
}

// addresses returns a value for a comma-separated list. If the flag is repeated, the
// lists are joined.
func addresses(to *[]string) pflag.Value {
	parse := func(s string) ([]string, error) {
		list := slices.Clone(*to)
		for part := range strings.SplitSeq(s, ",") {
			if _, err := ParseAddress(strings.TrimSpace(part)); err != nil {
				return nil, err
			}
			list = append(list, strings.TrimSpace(part))
		}
		return list, nil
	}
	return field[[]string]{to, kindList, parse, func(list []string) string { return strings.Join(list, ",") }}
}

func hostNames(to *[]string) pflag.Value {
	parse := func(s string) ([]string, error) {
		list := slices.Clone(*to)
		for part := range strings.SplitSeq(s, ",") {
			name := strings.TrimSpace(part)
			if name == "" || strings.ContainsAny(name, ":/ ") {
				return nil, fmt.Errorf("%q: want only a host name, without a port", name)
			}
			list = append(list, name)
		}
		return list, nil
	}
	return field[[]string]{to, kindList, parse, func(list []string) string { return strings.Join(list, ",") }}
}

// unit is a unit of size.
type unit struct {
	name  string
	bytes int64
}

// units returns the units, the largest first.
func units() []unit {
	return []unit{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}}
}

func size(to *int64) pflag.Value { return field[int64]{to, kindSize, parseSize, showSize} }

func parseSize(s string) (int64, error) {
	number, factor := s, int64(1)
	for _, u := range units() {
		if before, found := strings.CutSuffix(s, u.name); found {
			number, factor = strings.TrimSpace(before), u.bytes
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	if err != nil || n <= 0 || n > math.MaxInt64/factor {
		return 0, errors.New("want a number of bytes greater than zero, or one with KiB, MiB or GiB")
	}
	return n * factor, nil
}

func showSize(n int64) string {
	for _, u := range units() {
		if n > 0 && n%u.bytes == 0 {
			return strconv.FormatInt(n/u.bytes, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}

// floorNow is the value for a floor above all tokens issued so far.
const floorNow = "now"

// tokenFloor returns a value for a number or "now".
func tokenFloor(to *int64) pflag.Value {
	return field[int64]{to, "N|" + floorNow, parseFloor, showFloor}
}

func parseFloor(s string) (int64, error) {
	if s == floorNow {
		return cluster.FloorNow, nil
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 1 || n > cluster.MaxFloor {
		return 0, fmt.Errorf("want a number from 1 to %d, or %s", cluster.MaxFloor, floorNow)
	}
	return n, nil
}

func showFloor(n int64) string {
	switch n {
	case 0:
		return ""
	case cluster.FloorNow:
		return floorNow
	}
	return strconv.FormatInt(n, 10)
}
