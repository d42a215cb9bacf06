package datadir

import "testing"

func TestListenerChanged(t *testing.T) {
	for _, test := range []struct {
		dialed, first, now string
		ok                 bool
	}{
		{"10.0.0.1:2380", "10.0.0.1:2380", "0.0.0.0:2380", true},
		{"10.0.0.1:2380", "[::]:2380", "10.0.0.1:2380", true},
		{"10.0.0.1:2380", "10.0.0.1:2380", "10.0.0.1:2390", false},
		{"10.0.0.1:2380", "0.0.0.0:2380", "10.0.1.1:2380", false},
		{"127.0.0.1:2380", "127.0.0.1:2380", "localhost:2380", true},
		{"a.example:2380", "10.0.0.1:2380", "10.0.0.9:2380", true}, // the host has a new address
		{"a.example:2380", "10.0.0.1:2380", "localhost:2380", false},
		{"a.example:2380", "0.0.0.0:2380", "0.0.0.0:2390", false},

		// These members are behind NAT or a proxy.
		{"192.0.2.1:2380", "10.0.0.1:2380", "10.0.0.9:2380", true},
		{"192.0.2.1:2380", "10.0.0.1:2380", "10.0.0.1:2390", false},
		{"a.example:443", "127.0.0.1:2380", "127.0.0.1:2390", true},
	} {
		dialed := []string{"http://" + test.dialed}
		id := identity{ListenPeer: []string{"http://" + test.first}}
		cfg := Config{Name: "a", Peers: peerMap{"a": dialed}, ListenPeer: []string{"http://" + test.now}}
		if err := id.checkReachable(cfg, dialed); (err == nil) != test.ok {
			t.Errorf("dialed at %s, from %s to %s: got %v, want admitted: %v",
				test.dialed, test.first, test.now, err, test.ok)
		}
	}
}
