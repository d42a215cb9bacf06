//go:build release

package deploy

import "testing"

// A single member works too, and root's certificate gets in while the API server is down.
func TestSinglePod(t *testing.T) {
	needDocker(t)
	p := startPods(t, newHost(t), "--set=members=1")
	p.wantAuthRequired(t)
	p.runHook(t)
	p.backUp(t)

	p.apiServer.Close()
	p.stopMember(t, 0)
	p.startMember(t, 0)
	p.awaitReady(t)
	mustRun(t, "docker", "run", "--rm", "--user=0", "--network=container:"+p.ids[0], "--volume="+p.certs+":/certs:ro", p.outside.image,
		"auth", "list", "--tls-dir=/certs")
}
