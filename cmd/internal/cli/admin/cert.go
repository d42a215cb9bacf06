package admin

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/shell"
)

// These are the names that docs/operations/install.md and the files in deploy/ use.
const (
	memberTLSDir  = "/etc/fencelock/tls"
	memberDataDir = "/var/lib/fencelock"
	consoleUser   = "oncall" // a person, who needs a password; every other client is taken for a service
)

func NewCertCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Create certificates for members and clients",
		Args:  app.NoSuchCommand,
		RunE:  app.CommandMissing,
	}
	cmd.AddCommand(newCertCreateCommand(a))
	return cmd
}

// certFile is a certificate or key pair in the output.
type certFile struct {
	Kind    string    `json:"kind"` // "ca", "member", "client", "peer-ca", "peer" or "jwt"
	Name    string    `json:"name"`
	Cert    string    `json:"cert"` // the path of the certificate or, for "jwt", of the public key
	Key     string    `json:"key"`
	Expires time.Time `json:"expires,omitzero"`
	Kept    bool      `json:"kept"` // the file already existed
}

// certFiles is the result of "cert create": the files in the directory, and the commands that use them.
type certFiles struct {
	Files   []certFile `json:"files"`
	Server  string     `json:"server,omitempty"`  // the command for every host
	Exports []string   `json:"exports,omitempty"` // the commands that set the variables for those below
	Auth    []string   `json:"auth,omitempty"`    // the commands that create the services' users
	Console []string   `json:"console,omitempty"` // the commands that create a person's user and open the console
	Client  string     `json:"client,omitempty"`  // the command with which the first service takes a lock

	dir      string
	members  bool // some of the files are for members
	replaced bool // the files take the place of those of an existing cluster
}

func newCertCreateCommand(a *app.App) *cobra.Command {
	var made certs.Config
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create CAs, and certificates signed by them",
		Long: `Create the certificates for a cluster and its clients. The files are written to --tls-dir,
or to ./fencelock-certs by default.

There are two certificate authorities (CAs). The first is for the client port. It signs a
certificate for each member in --peers, valid for that address and for localhost, and a
certificate for each --client, with the user's name as its common name. The second CA is
for the peer port. It signs a second certificate for each member, but none for clients.

Copy each member's files to a directory on its host, and pass that directory as --tls-dir.
The files must be owned by the user that runs the member. Do not copy ca.key or
peer-ca.key, which only this command needs. Every client has full access unless the
members run with --auth-admins, or you have run "fencelock auth enable".

The output ends with the commands to run next. They treat the client oncall as a person who
uses the console, and every other client as a service.

Existing files are kept. Run the command with --renew before the certificates expire.
That needs the CAs and the old certificates, whose names it keeps. To drop a name, use
--force instead, without --jwt, and list the names that remain with --also.
Members and clients use the new files for new connections, without a restart.`,
		Example: `  fencelock cert create --peers a.example:2380,b.example:2380,c.example:2380 --client root,billing,oncall
  fencelock cert create --peers a.example:2380,b.example:2380,c.example:2380 --renew`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}

			if cfg.Client.TLSDir == "" && cmd.Flags().Changed("tls-dir") { // probably an unset shell variable
				return app.Usagef(cmd, "--tls-dir: its name is empty")
			}
			made.Dir = cmp.Or(cfg.Client.TLSDir, "fencelock-certs")
			if made.Hosts, err = cfg.Server.PeerHosts(); err != nil {
				return app.Usagef(cmd, "%w", err)
			}
			if len(made.Hosts)+len(made.Clients) == 0 && !made.JWT {
				return app.Usagef(cmd, "nothing to create; pass --peers, --client or --jwt")
			}
			if len(made.Hosts) > 0 && !cmd.Flags().Changed("jwt") {
				made.JWT = !made.Renew && !made.Force // running members must keep the same key
			}
			if err := made.Check(); err != nil {
				return app.Usagef(cmd, "%w", err)
			}

			files, err := certs.Create(made)
			if err != nil {
				return app.WithCommand(cmd, err)
			}

			result, err := describeCerts(files, made, cfg)
			if err != nil {
				return app.WithCommand(cmd, err)
			}
			return a.Print(cfg.Output, result)
		}),
	}

	config.AddFlags(cmd.Flags(), "server.peers")
	cmd.Flags().Lookup("peers").Usage = "peer addresses of all members, as passed to \"fencelock server --peers\""
	made.Days = certs.DefaultDays
	cmd.Flags().Var(&app.IntValue{To: &made.Days, Min: 1, Max: certs.MaxDays}, "days",
		"number of days for which the certificates are valid")
	cmd.Flags().StringSliceVar(&made.Clients, "client", nil, "user to create a client certificate for; may be repeated")
	cmd.Flags().StringSliceVar(&made.Also, "also", nil, "additional host name or address of the members")
	cmd.Flags().BoolVar(&made.JWT, "jwt", false, "create a key pair for signing login tokens (default with --peers)")
	cmd.Flags().BoolVar(&made.Renew, "renew", false, "replace existing certificates, and keep their names")
	cmd.Flags().BoolVar(&made.Force, "force", false, "replace the named certificates and keys, even damaged ones; needs the CAs")
	return cmd
}

// describeCerts lists the files and the commands to run next. They are the commands of
// docs/operations/install.md, and work as printed.
func describeCerts(files []certs.Made, made certs.Config, cfg config.Config) (certFiles, error) {
	out := certFiles{Files: []certFile{}, dir: made.Dir, members: len(made.Hosts) > 0, replaced: made.Renew || made.Force}
	for _, f := range files {
		out.Files = append(out.Files, certFile(f))
	}
	if out.replaced { // the members are running, and the users have their rights
		return out, nil
	}

	if peers := cfg.Server.Peers; out.members && len(peers) == len(made.Hosts) { // members that share a host need different commands
		out.Server = fmt.Sprintf(
			"fencelock server --peers %s --data-dir %s --tls-dir %s --auth-admins %s --listen-http %s",
			shell.Quote(strings.Join(peers, ",")), memberDataDir, memberTLSDir, admin.Root, "0.0.0.0:2382")
	}
	if len(made.Clients) == 0 && !out.members {
		return out, nil
	}

	endpoints, err := endpointsFor(made, cfg.Client.Endpoints)
	if err != nil {
		return certFiles{}, err
	}
	if list := strings.Join(endpoints, ","); list != "" {
		out.Exports = append(out.Exports, "export FENCELOCK_CLIENT_ENDPOINTS="+shell.Quote(list))
	}
	out.Exports = append(out.Exports, "export FENCELOCK_TLS_DIR="+shell.Quote(made.Dir))

	if _, found, _ := certs.FindClient(made.Dir, admin.Root); found != admin.Root {
		out.Auth = []string{"fencelock cert create --client root"}
	}
	for _, name := range made.Clients {
		if name == admin.Root || name == consoleUser {
			continue
		}
		name = shell.Quote(name)
		out.Auth = append(out.Auth, fmt.Sprintf("fencelock auth grant %s --prefix %[1]s/ --no-password", name))
		out.Client = cmp.Or(out.Client, fmt.Sprintf("fencelock lock %s/hello --user %[1]s", name))
	}

	if out.members || slices.Contains(made.Clients, consoleUser) {
		out.Console = []string{"fencelock auth grant " + consoleUser + " --all --read-only", "fencelock console"}
	}
	return out, nil
}

// endpointsFor returns the endpoints that the user has set, or else the client ports of the members that have certificates.
func endpointsFor(made certs.Config, configured []string) (endpoints []string, err error) {
	if len(configured) > 0 && !slices.Equal(configured, []string{conn.DefaultEndpoint}) {
		return configured, nil
	}

	hosts := made.Hosts
	if len(hosts) == 0 {
		if hosts, err = certs.MemberHosts(made.Dir); err != nil {
			return nil, err
		}
	}

	_, port, _ := net.SplitHostPort(conn.DefaultEndpoint)
	for _, host := range hosts {
		endpoints = append(endpoints, net.JoinHostPort(host, port))
	}
	return endpoints, nil
}

func (c certFiles) Table(w io.Writer) {
	output.Row(w, "KIND", "NAME", "CERTIFICATE", "KEY", "EXPIRES", "")
	shared := "ca.pem, peer-ca.pem"
	for _, f := range c.Files {
		expires, note := "-", "new"
		if !f.Expires.IsZero() {
			expires = f.Expires.UTC().Format(time.DateOnly)
		}
		if f.Kind == "jwt" {
			shared += ", jwt.key"
		}
		if f.Kept {
			note = "kept"
		}
		output.Row(w, f.Kind, output.VisibleOr(f.Name, "-"), filepath.Base(f.Cert), filepath.Base(f.Key), expires, note)
	}

	fmt.Fprintf(w, "\nThe files are in %s.\n", c.dir)
	if c.replaced {
		c.printReplacement(w)
		return
	}

	if c.members {
		fmt.Fprintf(w, "\nCopy %s and each member's own four files to %s on its host. "+
			"The user that runs the member must own them.\n", shared, memberTLSDir)
	}

	switch {
	case c.Server != "":
		printStep(w, "To start a new cluster, use the systemd unit as in docs/operations/install.md, "+
			"or run this on each host:", c.Server)
	case c.members:
		fmt.Fprint(w, "\nStart the members with --tls-dir and --auth-admins root. Those that share a host each need "+
			"their own --name, --data-dir, --listen-client, --listen-http and --listen-metrics.\n")
	case len(c.Exports) > 0:
		fmt.Fprint(w, "\nEvery certificate has full access unless authentication is on, "+
			"which \"fencelock auth list\" shows.\n")
	}

	printStep(w, "When the members are running, set these variables on this machine:", c.Exports...)
	printStep(w, "Create the users. For a person, leave out --no-password, because the console asks for a password:",
		c.Auth...)
	printStep(w, "Choose a password for "+consoleUser+", and log in to the console with it:", c.Console...)
	if c.Client != "" {
		printStep(w, "A service needs the same variables, ca.pem, and its own certificate and key. "+
			"This holds a lock until you press Ctrl-C:", c.Client)
	}
}

// printReplacement prints how to put new files in the place of those that are in use. The CAs have not changed.
func (c certFiles) printReplacement(w io.Writer) {
	isNew := func(kind string) bool {
		return slices.ContainsFunc(c.Files, func(f certFile) bool { return f.Kind == kind && !f.Kept })
	}

	if isNew("member") {
		fmt.Fprintf(w, "\nOn one host at a time, replace the member's own four files in %s, as docs/operations/operations.md shows "+
			"under \"Renew certificates\". The user that runs the member must own them. "+
			"Check its log and \"fencelock status\" before you go on to the next host. "+
			"If the old certificates have already expired, do not wait between hosts: "+
			"follow docs/operations/runbook.md#a-certificate-has-expired.\n", memberTLSDir)
	}
	if isNew("client") {
		fmt.Fprint(w, "\nReplace each client's certificate and key with the new ones. A client that is new also needs rights.\n")
	}
	if isNew("member") || isNew("client") {
		fmt.Fprint(w, "\nMembers and clients use the new certificates as soon as they have them, without a restart. "+
			"The old ones stay valid until they expire, so if a key has leaked, follow docs/operations/security.md.\n")
	}
	if isNew("jwt") {
		fmt.Fprintf(w, "\nCopy jwt.key to %s on every member's host. Then restart the members one at a time, "+
			"because they read it only when they start.\n", memberTLSDir)
	}
}

// printStep prints an instruction and its commands, if there are any.
func printStep(w io.Writer, instruction string, commands ...string) {
	if len(commands) > 0 {
		fmt.Fprintf(w, "\n%s\n\n%s\n", instruction, strings.Join(commands, "\n"))
	}
}
