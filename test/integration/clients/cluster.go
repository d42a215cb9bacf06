package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// clusterConfig is the body of POST /clusters.
type clusterConfig struct {
	Members     int  `json:"members"` // default 1
	Users       bool `json:"users"`
	TLS         bool `json:"tls"`
	ClientCerts bool `json:"client_certs"` // implies TLS

	peerTLS bool // needs TLS

	issuer string // a value of --jwt-issuers with the prefix k8s/; it needs TLS

	namespaces []string // one for each member; default: the members' own default
}

// cluster is a set of member processes. Its exported fields are the response to POST /clusters.
type cluster struct {
	Control   string   `json:"control"`
	HTTP      []string `json:"http"`
	Endpoints []string `json:"endpoints"` // the members' gRPC addresses
	CA        string   `json:"ca,omitempty"`
	Cert      string   `json:"cert,omitempty"` // the certificate of the user ann
	Key       string   `json:"key,omitempty"`

	members []*servers.Server
}

// password is the password of every user.
const password = "secret"

// startCluster starts the members, waits until they are ready, and creates the users if cfg asks for them.
func (r *rig) startCluster(cfg clusterConfig) (*cluster, error) {
	n := cmp.Or(cfg.Members, 1)
	c := &cluster{members: make([]*servers.Server, n)}

	scheme := "http://"
	var serverFlags, adminFlags []string
	if cfg.TLS || cfg.ClientCerts {
		dir, err := os.MkdirTemp(r.dir, "certs-")
		if err != nil {
			return nil, err
		}
		wanted := certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"root", "ann"}, JWT: cfg.issuer != ""}
		if _, err := certs.Create(wanted); err != nil {
			return nil, err
		}

		file := func(name string) string { return filepath.Join(dir, name) }
		scheme = "https://"
		c.CA = file("ca.pem")
		c.Cert = file("ann.pem")
		c.Key = file("ann.key")

		serverFlags = []string{"--client-cert", file("127.0.0.1.pem"), "--client-key", file("127.0.0.1.key")}
		if cfg.ClientCerts {
			serverFlags = append(serverFlags, "--client-cacert", c.CA, "--client-cert-auth")
		}
		if cfg.peerTLS {
			serverFlags = append(serverFlags,
				"--peer-cert", file("127.0.0.1-peer.pem"), "--peer-key", file("127.0.0.1-peer.key"), "--peer-cacert", file("peer-ca.pem"))
		}
		if cfg.issuer != "" {
			serverFlags = append(serverFlags, "--jwt-issuers", cfg.issuer, "--auth-jwt-key", file("jwt.key"), "--client-cacert", c.CA)
		}
		adminFlags = []string{"--cacert", c.CA, "--cert", file("root.pem"), "--key", file("root.key")}
	}

	var peers []string
	for range n {
		clientPort, clientErr := port.Free()
		peerPort, peerErr := port.Free()
		if err := errors.Join(clientErr, peerErr); err != nil {
			return nil, err
		}
		c.Endpoints = append(c.Endpoints, fmt.Sprintf("127.0.0.1:%d", clientPort))
		peers = append(peers, fmt.Sprintf("127.0.0.1:%d", peerPort))
	}

	var group errgroup.Group
	for i := range n {
		group.Go(func() (err error) {
			flags := []string{"--peers", strings.Join(peers, ","), "--name", peers[i], "--listen-client", c.Endpoints[i]}
			if cfg.namespaces != nil {
				file := filepath.Join(r.dir, "member-"+peers[i]+".yaml")
				if err := os.WriteFile(file, fmt.Appendf(nil, "client: {namespace: %q}", cfg.namespaces[i]), 0o600); err != nil {
					return err
				}
				flags = append(flags, "--config", file)
			}
			c.members[i], err = servers.RunMember(r.binary, append(flags, serverFlags...)...)
			return err
		})
	}
	err := group.Wait()
	if err == nil && cfg.Users {
		err = r.enableUsers(c, cfg, adminFlags)
	}
	if err != nil {
		c.close()
		return nil, err
	}

	for _, member := range c.members {
		c.HTTP = append(c.HTTP, scheme+member.Addr())
	}
	return c, nil
}

// enableUsers creates the users root and ann. Ann may use the locks under "orders/" and "teams/shop/eu/". If the
// cluster trusts an issuer, the user k8s/shop/api may use those under "orders/".
func (r *rig) enableUsers(c *cluster, cfg clusterConfig, flags []string) error {
	flags = append(flags, "--endpoints", strings.Join(c.Endpoints, ","), "--request-timeout", "60s")
	commands := []string{
		"auth user add root", "auth user add ann",
		"auth grant ann --prefix orders/", "auth grant ann --prefix teams/shop/eu/",
	}
	if cfg.issuer != "" {
		commands = append(commands, "auth grant k8s/shop/api --prefix orders/ --no-password")
	}

	for _, command := range append(commands, "auth enable") {
		cmd := exec.Command(r.binary, append(strings.Fields(command), flags...)...)
		cmd.Env = []string{"FENCELOCK_NEW_PASSWORD=" + password}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("fencelock %s: %w\n%s", command, err, out)
		}
	}
	return nil
}

// fill raises the alarm NOSPACE, which has the effect of a full store. It supports neither users nor TLS.
func (c *cluster) fill(ctx context.Context) error {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer etcd.Close()

	status, err := etcd.Status(ctx, c.Endpoints[0])
	if err != nil {
		return err
	}

	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: status.Header.MemberId, Alarm: pb.AlarmType_NOSPACE}
	_, err = pb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(ctx, alarm)
	return err
}

// close kills the members. It may be called twice.
func (c *cluster) close() {
	for _, member := range c.members {
		if member != nil {
			member.Remove()
		}
	}
}
