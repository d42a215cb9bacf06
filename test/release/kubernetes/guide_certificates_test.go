//go:build release

package kubernetes

import (
	"fmt"
	"testing"
)

// renew waits until every member presents the new certificates, which must be valid for the names that clients and peers dial.
func (g *guide) renew(t *testing.T) {
	const files = "fencelock-certs/fencelock-0.fencelock-peers"
	serial := func(file string) string { return g.run(t, "openssl x509 -noout -serial -in "+file) }
	oldClient, oldPeer := serial(files+".pem"), serial(files+"-peer.pem")

	g.withoutRestarts(t, func() { g.run(t, g.page.Blocks(t, "Renew certificates", 1)[0]) })

	client, peer := serial(files+".pem"), serial(files+"-peer.pem")
	if client == oldClient || peer == oldPeer {
		t.Fatalf("got %s and %s after %s and %s, want new certificates", client, peer, oldClient, oldPeer)
	}

	const presents = "openssl s_client -connect %s.fencelock.svc:%d </dev/null | openssl x509 -noout -serial | grep -qx %s"
	for i := range 3 {
		host := fmt.Sprintf("fencelock-%d.fencelock-peers", i)
		g.await(t, fmt.Sprintf(presents, host, 2379, client))
		g.await(t, fmt.Sprintf(presents, host, 2380, peer))
		g.run(t, "fencelock locks --tls-dir fencelock-certs --endpoints "+host+".fencelock.svc:2379")
		g.run(t, "openssl verify -CAfile fencelock-certs/peer-ca.pem -verify_hostname "+host+" "+files+"-peer.pem")
	}
}

// replaceKeys follows the steps for a cluster without cert-manager. Root's key has leaked.
func (g *guide) replaceKeys(t *testing.T) {
	const intrude = "curl -fsS --noproxy '*' --insecure --cert leaked/root.pem --key leaked/root.key " +
		"https://" + firstHost + ":2382/v1/locks"
	g.run(t, "mv fencelock-certs leaked")
	g.run(t, intrude)

	g.run(t, "kubectl -n fencelock delete secret fencelock-tls fencelock-peer-tls fencelock-signing-key")
	g.run(t, "set +e\n"+g.page.Blocks(t, "Without cert-manager", 1)[0]) // the namespace exists
	g.run(t, g.page.Blocks(t, "Restart all members at once", 1)[0])
	g.run(t, g.page.Blocks(t, "If a key has leaked", 2)[1])

	g.wantAuthRequired(t)
	if out, err := g.try(intrude); err == nil {
		t.Errorf("got %s with the leaked key, want a refusal", out)
	}
	g.wantRecord(t, "new-keys", "saved")
}
