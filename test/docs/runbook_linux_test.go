//go:build long

package docs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// remoteShell stands in for ssh and scp, which find a host's directory through a link named root@ADDRESS. The test plays
// systemd, so systemctl only prints the request and the host.
const remoteShell = `
ssh() { (cd -P "../$1" && eval "${*:2}"); }
scp() { local to=${!#}; cp "${@:1:$#-1}" "../${to/://}"; }
chown() { :; }
systemctl() { echo "$* on ${PWD##*/}"; }
`

// TestExpiredCertificates follows the runbook twice on one cluster: after its certificates have expired, and after its CAs have.
// Each time, some members are still running, and the others have stopped and cannot start again.
func TestExpiredCertificates(t *testing.T) {
	t.Parallel()
	s, hosts := newSite(t), []string{"a", "b", "c"}
	install := docpage.Read(t, "../../docs/operations/install.md")
	server := install.Blocks(t, "Run without systemd", 1)[0]
	steps := docpage.Read(t, "../../docs/operations/runbook.md").Blocks(t, "A certificate has expired", 4)
	renew, newCAs, distribute, restart := steps[0], steps[1], steps[2], steps[3]

	for _, host := range hosts {
		require.NoError(t, os.Symlink(host, filepath.Join(s.dir, "root@"+s.address(host))))
	}
	remotely := func(block string) string {
		t.Helper()
		block = strings.ReplaceAll(block, "/etc/fencelock/new", "new")
		return s.shell("a", "bash -e <<'END'\n"+remoteShell+block+"END")
	}
	start := func(host string) {
		s.members[host] = program.StartCommand(t, s.command(t.Context(), host, "exec "+server))
	}
	reboot := func(host string) {
		t.Helper()
		s.members[host].Stop(t, syscall.SIGKILL)
		s.shell(host, "! "+server, "expired")
	}

	s.shell("a", install.Blocks(t, "Certificates", 1)[0])
	remotely(distribute)
	s.startMembers(server, hosts...)
	s.shell("a", install.Blocks(t, "Users", 1)[0])
	const asService = "fencelock lock billing/1 --user billing -- fencelock kv "
	s.shell("a", asService+"put billing/1 state paid --user billing")
	wantRecovered := func() {
		t.Helper()
		require.Eventually(t, program.Timeout, 100*time.Millisecond, "every member is ready", func() bool {
			return !strings.Contains(s.monitor("a", "/readyz")+s.monitor("b", "/readyz")+s.monitor("c", "/readyz"), "not ready")
		})
		for _, host := range hosts {
			s.shell("a", "FENCELOCK_CLIENT_ENDPOINTS="+host+".example:2379 "+asService+"get billing/1 state --user billing", "paid")
		}
		s.shell("a", "FENCELOCK_CLIENT_PASSWORD=secret fencelock locks --user oncall")
	}

	// A running member takes only a certificate that is still valid, so on a busy machine it needs one that lasts longer.
	for lifetime, expired := 2*time.Second, false; !expired; lifetime *= 2 {
		if lifetime > program.Timeout {
			t.Fatal("the member has taken none of the short-lived certificates")
		}
		end := time.Now().Add(lifetime)
		s.expireCertificates(end, hosts)
		remotely(distribute)
		require.Eventually(t, 2*program.Timeout, 100*time.Millisecond, "the certificates expire", func() bool {
			past := time.Now().After(end)
			expired = strings.Contains(s.monitor("a", "/readyz"), "expired") // which also reads the files
			return past
		})
	}
	reboot("b")
	reboot("c")

	s.shell("a", renew, "runbook.md#a-certificate-has-expired")
	remotely(distribute)
	s.startMembers(server, "b", "c")
	wantRecovered()

	// The running members have read the CAs before these were backdated.
	past := time.Now().Add(-time.Minute)
	s.expireCertificates(past, hosts)
	s.setExpiry("ca", "ca", past)
	s.setExpiry("peer-ca", "peer-ca", past)
	remotely(distribute)
	reboot("c")

	s.shell("a", "! "+renew, "the CA expired")
	s.shell("a", newCAs)
	remotely(distribute)
	start("c")
	for _, request := range regexp.MustCompile(`restart fencelock on (.)`).FindAllStringSubmatch(remotely(restart), -1) {
		s.members[request[1]].Stop(t, syscall.SIGTERM)
		start(request[1])
	}
	for _, host := range hosts {
		s.members[host].AwaitLine(t, "ready ")
	}
	wantRecovered()
}

// expireCertificates makes the operator's copies of the members' and the clients' certificates expire at the given time.
func (s *site) expireCertificates(at time.Time, hosts []string) {
	s.t.Helper()
	for _, client := range []string{"root", "billing", "oncall"} {
		s.setExpiry(client, "ca", at)
	}
	for _, host := range hosts {
		s.setExpiry(s.address(host), "ca", at)
		s.setExpiry(s.address(host)+"-peer", "peer-ca", at)
	}
}

// setExpiry has a CA sign a certificate again, with the same key and names.
func (s *site) setExpiry(name, ca string, at time.Time) {
	s.t.Helper()
	dir := filepath.Join(s.dir, "a", "fencelock-certs")
	load := func(name string) tls.Certificate {
		return require.Must(tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key")))(s.t)
	}

	cert, issuer := load(name).Leaf, load(ca)
	cert.NotAfter = at
	der := require.Must(x509.CreateCertificate(rand.Reader, cert, issuer.Leaf, cert.PublicKey, issuer.PrivateKey))(s.t)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	require.NoError(s.t, os.WriteFile(filepath.Join(dir, name+".pem"), text, 0o600))
}
