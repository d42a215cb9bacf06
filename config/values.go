package config

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-viper/mapstructure/v2"
	"github.com/spf13/viper"

	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// value is the field of Config that receives a setting.
type value struct {
	field any          // a pointer
	kind  string       // the type, as a command's help shows it
	check func() error // validates the field once it is decoded; may be nil
}

const (
	kindBool = "bool"
	kindList = "list"
)

// off disables a setting.
const off = "off"

// These types have a syntax of their own.
type (
	byteSize   int64         // 4096 or 2GiB
	tokenFloor int64         // greater than zero
	interval   time.Duration // at least a minute; "off" is stored as a negative duration
	hostList   []string      // see input.Hosts
	filePath   string        // see input.Path
	tokenPath  string        // see input.PathOrStdin
)

// decode sets the field from viper's value for key, and checks it.
func (val value) decode(v *viper.Viper, key string) error {
	err := v.UnmarshalKey(key, val.field, viper.DecodeHook(parse))
	if wrapped, ok := errors.AsType[*mapstructure.DecodeError](err); ok {
		return wrapped.Unwrap() // the caller names the setting
	}
	if err != nil || val.check == nil {
		return err
	}
	return val.check()
}

// parse is viper's decode hook. It gives a value the same syntax in a file as in a flag or a
// variable, so that "ttl: 15" is an error and not 15 nanoseconds.
func parse(_, to reflect.Type, from any) (any, error) {
	text := textOf(from)
	switch to {
	case reflect.TypeFor[bool]():
		b, err := strconv.ParseBool(text)
		if err != nil {
			return nil, errors.New("want true or false")
		}
		return b, nil
	case reflect.TypeFor[[]string]():
		items := strings.Split(text, ",")
		for i := range items {
			items[i] = strings.TrimSpace(items[i])
		}
		return items, nil
	case reflect.TypeFor[hostList]():
		return input.Hosts(text), nil
	case reflect.TypeFor[time.Duration]():
		return input.Duration(text)
	case reflect.TypeFor[interval]():
		return parseInterval(text)
	case reflect.TypeFor[byteSize]():
		return parseSize(text)
	case reflect.TypeFor[tokenFloor]():
		return parseFloor(text)
	}

	if _, ok := from.(string); !ok { // a YAML list or map
		return nil, errors.New("want text; put it in quotes")
	}
	switch to {
	case reflect.TypeFor[filePath]():
		return input.Path(text)
	case reflect.TypeFor[tokenPath]():
		return input.PathOrStdin(text)
	}
	return text, nil
}

// textOf returns one of viper's values as it would be written in a flag.
func textOf(from any) string {
	switch from := from.(type) {
	case nil:
		return ""
	case []any:
		var items []string
		for _, item := range from {
			items = append(items, textOf(item))
		}
		return strings.Join(items, ",")
	}
	return fmt.Sprint(from)
}

// durationText returns "5m" in place of "5m0s", and "1h" in place of "1h0m0s".
func durationText(d time.Duration) string {
	switch {
	case d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return d.String()
}

func parseInterval(text string) (time.Duration, error) {
	if text == off {
		return -1, nil
	}
	d, err := input.Duration(text)
	if err == nil && d < time.Minute {
		return 0, fmt.Errorf("want at least %v, or %s", time.Minute, off)
	}
	return d, err
}

func parseSize(text string) (int64, error) {
	number, unit := text, int64(1)
	for suffix, bytes := range map[string]int64{"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30} {
		if before, ok := strings.CutSuffix(text, suffix); ok {
			number, unit = strings.TrimSpace(before), bytes
		}
	}

	n, err := input.Integer(number)
	if err != nil || n <= 0 || n > math.MaxInt64/unit {
		return 0, errors.New("want a number of bytes greater than zero, or one with KiB, MiB or GiB")
	}
	return n * unit, nil
}

func parseFloor(text string) (int64, error) {
	n, err := input.Integer(text)
	if err != nil || n < 1 {
		return 0, errors.New("want a number greater than zero")
	}
	return n, nil
}

func text(field *string) value { return value{field: field, kind: "string"} }

func optionalPath(field *string) value { return value{field: (*filePath)(field), kind: "string"} }

func requiredPath(field *string) value {
	return value{(*filePath)(field), "string", func() error { return checkNotEmpty(*field) }}
}

func boolean(field *bool) value { return value{field: field, kind: kindBool} }

func checked(field *string, check func(string) error) value {
	return value{field, "string", func() error { return check(*field) }}
}

func list(field *[]string, check func(item string) error) value {
	return value{field, kindList, func() error {
		for _, item := range *field {
			if err := check(item); err != nil {
				return err
			}
		}
		return nil
	}}
}

// listOfHosts is a list of addresses or host names.
func listOfHosts(field *[]string, check func(item string) error) value {
	val := list(field, check)
	val.field = (*hostList)(field)
	return val
}

func oneOf(field *string, choices ...string) value {
	return value{field, strings.Join(choices, "|"), func() error {
		if !slices.Contains(choices, *field) {
			return fmt.Errorf("want one of %s", strings.Join(choices, ", "))
		}
		return nil
	}}
}

// positive is a duration that must be above zero, because zero would select the default. Package cluster checks its range.
func positive(field *time.Duration) value {
	return value{field, "duration", func() error {
		if *field <= 0 {
			return errors.New("want a duration greater than zero")
		}
		return nil
	}}
}

func atLeast(field *time.Duration, least time.Duration) value {
	return between(field, least, math.MaxInt64)
}

func between(field *time.Duration, least, most time.Duration) value {
	return value{field, "duration", func() error {
		switch {
		case *field < least:
			return fmt.Errorf("want at least %v", least)
		case *field > most:
			return fmt.Errorf("want at most %v", most)
		}
		return nil
	}}
}

func addressOrOff(field *string) value {
	return value{field, "host:port|" + off, func() error {
		if *field == off {
			return nil
		}
		u, err := ParseAddress(*field)
		if err == nil && (u.Scheme != "" || u.Path != "") {
			return errors.New("want only host:port; there is no TLS")
		}
		return err
	}}
}

func checkAddress(address string) error {
	_, err := ParseAddress(address)
	return err
}

func checkNamespace(namespace string) error {
	_, err := keys.NewSpace(namespace)
	return err
}

func checkHostName(name string) error {
	if strings.Contains(name, ";") {
		return fmt.Errorf("%q: want a comma between two names", name)
	}
	if name == "" || strings.ContainsAny(name, ":/") {
		return fmt.Errorf("%q: want only a host name, without a port", name)
	}
	return nil
}

func checkNotEmpty(text string) error {
	if text == "" {
		return errors.New("it is empty")
	}
	return nil
}

func checkUser(name string) error {
	if strings.Contains(name, ":") {
		return errors.New("want only a name; the password does not belong on a command line, set " + prefix + "CLIENT_PASSWORD")
	}
	return nil
}

// maxOwner is the maximum length of an owner's name, in bytes.
const maxOwner = 255

func checkOwner(owner string) error {
	switch {
	case len(owner) > maxOwner:
		return fmt.Errorf("it has %d bytes; want at most %d", len(owner), maxOwner)
	case !utf8.ValidString(owner):
		return errors.New("it is not UTF-8 text")
	}
	return nil
}
