package config

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"github.com/spf13/viper"
	"go.yaml.in/yaml/v3"

	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/yamlfile"
)

// FileVariable is the environment variable with the path of the configuration file.
const FileVariable = prefix + "CONFIG"

// Sources are the places from which settings are read.
type Sources struct {
	Flags *pflag.FlagSet // parsed flags, see AddFlags; may be nil
	Env   []string       // in the format of os.Environ
	File  string         // path of a YAML file, which must exist; default: the value of FileVariable, if any
	Stdin io.Reader      // the file's content if File is "-"
}

// Load reads all settings. Its error lists every unknown key and every invalid value, with its source.
func Load(from Sources) (Config, error) {
	var c Config
	all := settings(&c)
	v := viper.New()

	path := cmp.Or(from.File, getenv(from.Env, FileVariable))
	if path != "" {
		named := path
		var err error
		if path != input.Stdin || from.Stdin == nil {
			path, err = input.Path(named)
		}
		if err == nil {
			err = readFile(v, path, from.Stdin)
		}
		if err != nil {
			return Config{}, fmt.Errorf("read configuration %s: %w", named, err)
		}
	}
	errs := unknownKeys(v, path, all)

	for _, s := range all {
		source, name, err := bind(v, s, from, path)
		if err != nil {
			return Config{}, err
		}

		setting := Setting{Key: s.key, Value: textOf(v.Get(s.key)), Source: source, From: name, Variable: s.variable(), Flag: s.flag()}
		if s.secret && setting.Value != "" {
			setting.Value = "(hidden)"
		}
		c.Settings = append(c.Settings, setting)

		if !v.IsSet(s.key) {
			continue
		}
		if err := s.value.decode(v, s.key); err != nil {
			errs = append(errs, setting.invalid(err))
		}
	}
	if len(errs) > 0 {
		return Config{}, errors.Join(errs...)
	}

	c.Server.TLSDir = c.Client.TLSDir
	c.Server.certAuthOff = !c.Server.ClientTLS.ClientCertAuth && c.setting("server.client-cert-auth").Source != fromDefault
	return c, nil
}

// bind gives viper the default, the variable and the flag of a setting. It returns the kind and
// the name of the source that takes precedence, because viper does not report them.
func bind(v *viper.Viper, s setting, from Sources, path string) (source, name string, err error) {
	source = fromDefault
	if s.def != "" {
		v.SetDefault(s.key, s.def)
	}
	if v.InConfig(s.key) {
		source, name = fromFile, path
	}

	if text := getenv(from.Env, s.variable()); text != "" {
		// BindEnv can only read the environment of this process, so the variable is laid over the file instead.
		if err := v.MergeConfigMap(map[string]any{s.key: text}); err != nil {
			return "", "", err
		}
		source, name = fromEnvironment, s.variable()
	}

	if flag := s.lookupFlag(from.Flags); flag != nil && flag.Changed {
		if err := v.BindPFlag(s.key, flag); err != nil {
			return "", "", err
		}
		source, name = fromFlag, s.flag()
	}
	return source, name, nil
}

// getenv returns the value of a variable in env. If it is set twice, the last value counts, as in exec.Cmd.
func getenv(env []string, name string) string {
	for _, entry := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

// maxFileSize is the size limit of a configuration file, in bytes.
const maxFileSize = 1 << 20

func readFile(v *viper.Viper, path string, stdin io.Reader) error {
	text, err := yamlfile.Read(path, stdin, maxFileSize)
	if err != nil {
		return err
	}

	var root yaml.Node
	if err := yaml.Unmarshal(text, &root); err != nil {
		return err
	}
	keepAsWritten(&root)

	var document map[string]any
	if err := root.Decode(&document); err != nil {
		return err
	}
	if err := checkDistinct(document, "", map[string]bool{}); err != nil {
		return err
	}
	return v.MergeConfigMap(document)
}

// keepAsWritten makes every number, boolean and date in a document a string, to be parsed like a flag. YAML would turn
// 0123 into 83, and 1.10 into 1.1.
func keepAsWritten(node *yaml.Node) {
	if node.Kind == yaml.ScalarNode && slices.Contains([]string{"!!int", "!!float", "!!bool", "!!timestamp"}, node.ShortTag()) {
		node.Tag = "!!str"
	}
	for _, child := range node.Content {
		keepAsWritten(child)
	}
}

// checkDistinct returns an error if a key occurs in two spellings, of which viper would silently use one. Keys ignore
// case, and "client.ttl" is the same as "ttl" in the section "client".
func checkDistinct(section map[string]any, path string, seen map[string]bool) error {
	for _, name := range slices.Sorted(maps.Keys(section)) {
		key := path + strings.ToLower(name)
		if seen[key] {
			return fmt.Errorf("the key %s is given twice, in different spellings; keep one", key)
		}
		seen[key] = true

		if inner, ok := section[name].(map[string]any); ok {
			if err := checkDistinct(inner, key+".", seen); err != nil {
				return err
			}
		}
	}
	return nil
}

// unknownKeys returns an error for each key in the file that has a value but is not a setting.
func unknownKeys(v *viper.Viper, path string, all []setting) []error {
	var errs []error
	for _, key := range slices.Sorted(slices.Values(v.AllKeys())) {
		known := slices.ContainsFunc(all, func(s setting) bool { return s.key == key })
		if !known && v.IsSet(key) {
			errs = append(errs, fmt.Errorf(`%s: unknown key %s; "fencelock config show" lists the keys`, path, key))
		}
	}
	return errs
}
