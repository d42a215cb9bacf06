// This file secures the services. A secured service has TLS on all ports, and its users may use only userPrefixes.
//
// Where services are compared, users log in with certificates. Passwords would be unfair to etcd, which checks one with
// bcrypt for every stream that a client opens, and so for almost every wait of its Mutex.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// security says how the users of a service log in. ZooKeeper and Redis support only certificates here.
type security string

const (
	noSecurity   security = ""
	passwords    security = "passwords"
	certificates security = "certificates"
	jwts         security = "JWTs" // only for fencelock's client in Go
)

// These notes say how the services of a table are secured.
const (
	securedNote = "All services have TLS on all ports, and users who have certificates and are limited to two prefixes."
	redisNote   = "Redis cannot take the user from a certificate, so its clients send a password too."
)

// userPrefixes are the prefixes of the locks and records that users may use.
var userPrefixes = []string{"busy/", "held/"}

// recordName returns the name of the record behind a lock. It has the lock's prefix, but is not part of its queue.
func recordName(lock string) string { return lock + ".record" }

// fleetUsers is how many users the clients of a fleet share.
const fleetUsers = 10

// userName returns the user of the ith client.
func userName(i int) string { return fmt.Sprint("user", i%fleetUsers) }

// with returns the same service with the given security.
func (s service) with(kind security) service {
	s.security = kind
	return s
}

// secured returns the same services with TLS and users.
func secured(kind security, services ...service) (all []service) {
	for _, s := range services {
		all = append(all, s.with(kind))
	}
	return all
}

// checkSecured fails if a user can take a lock outside its prefixes, so that open servers never pass as secured.
func (b *bench) checkSecured(ctx context.Context, s service, servers *deployment) {
	f := openFleet(ctx, s, servers, 1, 1, b.ttl)
	defer f.close()
	f.hold(ctx, "held/allowed")
	check(f.locks[0].Unlock(ctx))

	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // redsync keeps trying when it is refused
	defer cancel()
	if _, err := f.sessions[0].lock(ctx, "forbidden/lock"); err == nil {
		check(errors.New("the servers are not secured: a user took a lock outside its prefixes"))
	}
}

// login holds a client's credentials. It is zero without TLS.
type login struct {
	files   client.TLSFiles
	user    string // also the password; empty with a certificate or a JWT
	jwtFile string
}

func (s *deployment) login(user string) login {
	kind := s.security
	if kind == jwts && user == admin.Root { // until there are users, such members serve only callers with a certificate
		kind = certificates
	}

	authority := filepath.Join(s.tlsDir, "ca.pem")
	switch kind {
	case passwords:
		return login{files: client.TLSFiles{CACert: authority}, user: user}
	case certificates:
		path := filepath.Join(s.tlsDir, user)
		return login{files: client.TLSFiles{CACert: authority, Cert: path + ".pem", Key: path + ".key"}}
	case jwts:
		return login{files: client.TLSFiles{CACert: authority}, jwtFile: filepath.Join(s.tlsDir, user+".jwt")}
	}
	return login{}
}

// variables returns the login as environment variables for a driver.
func (l login) variables() (all []string) {
	for name, value := range map[string]string{
		"CACERT": l.files.CACert, "CERT": l.files.Cert, "KEY": l.files.Key, "USER": l.user, "PASSWORD": l.user,
	} {
		if value != "" {
			all = append(all, "FENCELOCK_CLIENT_"+name+"="+value)
		}
	}
	return all
}

// etcdConfig returns the settings for a plain etcd client.
func (l login) etcdConfig(endpoints []string) clientv3.Config {
	cfg := clientv3.Config{Endpoints: endpoints, Username: l.user, Password: l.user, Logger: zap.NewNop()}
	if l.user != "" {
		cfg.DialTimeout = 30 * time.Second // bounds the login
	}
	cfg.TLS = l.tlsConfig()
	return cfg
}

// tlsConfig returns a client's TLS settings, or nil if it uses no TLS.
func (l login) tlsConfig() *tls.Config {
	if l.files.CACert == "" {
		return nil
	}

	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM(must(os.ReadFile(l.files.CACert)))
	if l.files.Cert != "" {
		cfg.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(l.files.Cert, l.files.Key))}
	}
	return cfg
}

// dialer returns a function that is like [net.DialTimeout], but uses TLS if the login does. The handshake is part of the
// first request. The files are read only once, so that a fleet does not pay for that while it reconnects.
func (l login) dialer() func(network, address string, timeout time.Duration) (net.Conn, error) {
	shared := l.tlsConfig()
	return func(network, address string, timeout time.Duration) (net.Conn, error) {
		c, err := net.DialTimeout(network, address, timeout)
		if err != nil || shared == nil {
			return c, err
		}

		cfg := shared.Clone()
		cfg.ServerName, _, _ = net.SplitHostPort(address)
		return tls.Client(c, cfg), nil
	}
}

// dialRoot returns a plain etcd client that has all rights.
func (s *deployment) dialRoot() *clientv3.Client {
	return must(clientv3.New(s.root.etcdConfig(s.endpoints)))
}

// createCertificates creates the files that members with these addresses and their users need.
func (s *deployment) createCertificates(addresses []string) {
	users := []string{admin.Root}
	for i := range fleetUsers {
		users = append(users, userName(i))
	}
	s.tlsDir = s.tempDir()
	must(certs.Create(certs.Config{Dir: s.tlsDir, Hosts: addresses, Clients: users, JWT: true}))
	s.root.files = s.login(admin.Root).files
}

// startIssuer starts an issuer of JWTs, and gives each user the JWT of a Kubernetes service account. It returns the
// members' setting for that issuer.
func (s *deployment) startIssuer() string {
	platform := must(issuer.Start(s.tlsDir))
	s.cleanup(platform.Close)

	for i := range fleetUsers {
		jwt := platform.JWT("system:serviceaccount:bench:"+userName(i), time.Hour)
		check(issuer.WriteFile(s.login(userName(i)).jwtFile, jwt))
	}
	return platform.Setting()
}

// enableUsers adds the users of a fleet, with the rights that they need for fencelock's locks and for etcd's Mutex.
func (s *deployment) enableUsers(ctx context.Context) {
	const mutexRole = "mutex"
	etcd := s.dialRoot()
	defer etcd.Close()

	must(etcd.RoleAdd(ctx, mutexRole))
	for _, prefix := range userPrefixes {
		end := clientv3.GetPrefixRangeEnd(prefix)
		must(etcd.RoleGrantPermission(ctx, mutexRole, prefix, end, clientv3.PermissionType(clientv3.PermReadWrite)))
	}

	for i := range fleetUsers {
		user := userName(i)
		if s.security == jwts {
			user = "k8s/bench/" + user
		}
		for _, prefix := range userPrefixes {
			s.grant(ctx, user, prefix)
		}
		must(etcd.UserGrantRole(ctx, user, mutexRole))
	}

	operator := admin.New(admin.Config{Etcd: etcd})
	check(operator.AddUser(ctx, admin.Root, admin.Root))
	check(operator.EnableAuth(ctx))
	s.root = s.login(admin.Root)
}

// grant gives a user a prefix. A new user gets its name as its password.
func (s *deployment) grant(ctx context.Context, user, prefix string) {
	etcd := s.dialRoot()
	defer etcd.Close()
	password := func() (string, error) { return user, nil }
	check(admin.New(admin.Config{Etcd: etcd}).Grant(ctx, user, must(keys.NewSpace("")), prefix, admin.ReadWrite, password))
}
