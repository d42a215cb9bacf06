package config

import (
	"errors"
	"os"
	"path/filepath"
	"time"
)

// Config has all settings, with the defaults filled in.
type Config struct {
	Output string // output format: "table", "json" or "yaml"
	Client Client
	Server Server

	origins map[string]Origin // by key
}

// Client has the settings for connecting to a cluster.
type Client struct {
	Endpoints   []string // host:port or URLs of members
	TTL         time.Duration
	Namespace   string
	Owner       string // empty: "host:pid"
	DialTimeout time.Duration

	User, Password    string
	CACert, Cert, Key string // PEM files
}

// Server has the settings of one member. Addresses are host:port or URLs. The defaults of
// empty fields depend on the other fields, see [Server.Member].
type Server struct {
	Name    string
	DataDir string

	ListenClient, ListenPeer       []string
	AdvertiseClient, AdvertisePeer []string
	Peers                          []string // of all members, including this one; empty: a single node
	Join                           []string // client addresses of a running cluster that this member joins

	TokenFloor int64 // 0: none; cluster.FloorNow: now

	ListenMetrics string // host:port or "off"; empty: the default address, if it is free

	ListenHTTP string   // address of the HTTP API, like ListenMetrics
	HTTPHosts  []string // host names under which it may be called
	Break      bool     // whether locks can be broken on the console without a login

	Heartbeat, Election time.Duration
	Quota               int64 // bytes
	Retention           time.Duration
	Defrag              time.Duration // negative: never
	StartTimeout        time.Duration // 0: 1 minute, or 10 with Join

	LogLevel  string // "debug", "info", "warn" or "error"
	LogFormat string // "console" or "json"

	ClientTLS, PeerTLS ServerTLS
	Tokens             ServerTokens
}

// ServerTokens has the PEM files of the key that signs login tokens. Without a key,
// etcd's simple tokens are used.
type ServerTokens struct {
	Key, PubKey string
	TTL         time.Duration
}

// ServerTLS has the PEM files of one side of a member.
type ServerTLS struct {
	Cert, Key, CACert string
	CertAuth          bool // refuse connections without a certificate signed by CACert
}

// Origin is where the value of a setting came from.
type Origin struct {
	Layer Layer
	Name  string // name of the flag, the variable or the file; empty for a default
}

// Layer is a source of settings. Higher layers take precedence.
type Layer int

// These are the layers.
const (
	Default Layer = iota
	File
	Environment
	Flag
)

// Origin returns where the value of the setting with the given key came from.
func (c Config) Origin(key string) Origin { return c.origins[key] }

// Setting is one setting with its current value.
type Setting struct {
	Key      string // in the configuration file
	Flag     string // without dashes; empty: there is none
	Variable string // environment variable
	Value    string // in the format of the flag; empty: not set, or derived from other settings
	Secret   bool   // Value must not be shown
	Origin   Origin
}

// Settings returns all settings.
func (c Config) Settings() []Setting {
	var list []Setting
	for _, s := range settings(&c) {
		list = append(list, Setting{s.key, s.flag, s.variable(), s.value.String(), s.secret, c.origins[s.key]})
	}
	return list
}

// ConnectionEnv returns the connection settings from flags and the file as NAME=value, for
// a child process. Paths are absolute. The password is never included, and the user only
// if the child inherits the password.
func (c Config) ConnectionEnv() (env []string) {
	for _, s := range c.Settings() {
		file := s.Flag == "cacert" || s.Flag == "cert" || s.Flag == "key"
		if path, err := filepath.Abs(s.Value); file && s.Value != "" && err == nil {
			s.Value = path
		}
		user := s.Flag == "user" && c.Origin("client.password").Layer == Environment
		switch {
		case !file && !user && s.Flag != "endpoints" && s.Flag != "namespace":
		case s.Origin.Layer == Flag:
			env = append(env, s.Variable+"="+s.Value)
		case s.Origin.Layer == File: // as variables, its settings would override the child's own --config
			path, _ := filepath.Abs(s.Origin.Name)
			if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() { // a pipe can be read only once
				env = append(env, FileVariable+"="+path)
			}
		}
	}
	return env
}

// Check returns an error if settings contradict each other, or if a client's TLS files
// cannot be used. It makes no network requests, so it does not find out which of the
// peers this member is.
func (c Config) Check() error {
	_, err := c.Client.Config()
	return errors.Join(err, c.Server.check(), c.Server.checkPeers())
}

func (s Server) checkPeers() error {
	if len(s.Peers) == 0 {
		return nil
	}
	_, err := s.PeerHosts()
	return err
}
