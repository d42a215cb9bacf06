//go:build system && linux

package world

import (
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// A power cut loses what was not synced.
func TestPowerCut(t *testing.T) {
	if os.Geteuid() != 0 {
		skip.Test(t, "only root has images here")
	}

	d, err := NewDisk(t.TempDir(), "cut", true)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.unmount()) })
	require.NoError(t, os.WriteFile(filepath.Join(d.Dir(), "synced"), []byte("text"), 0o600))
	require.NoError(t, d.sync())
	require.NoError(t, os.WriteFile(filepath.Join(d.Dir(), "written"), []byte("text"), 0o600))

	require.NoError(t, d.Copy())
	require.NoError(t, d.Restore())

	if text, err := os.ReadFile(filepath.Join(d.Dir(), "synced")); err != nil || string(text) != "text" {
		t.Errorf("the synced file has %q, %v", text, err)
	}
	if text, _ := os.ReadFile(filepath.Join(d.Dir(), "written")); string(text) == "text" {
		t.Error("what was not synced outlived the power cut")
	}
}

// Lose drops packets in one direction, until it is undone.
func TestLose(t *testing.T) {
	if os.Geteuid() != 0 {
		skip.Test(t, "only root can create network namespaces")
	}

	hosts, err := Namespaces(2, 0)
	t.Cleanup(func() { require.NoError(t, hosts.Close()) })
	require.NoError(t, err)
	a, b := listen(t, hosts.Members[0]), listen(t, hosts.Members[1])
	deliver := func(from, to net.PacketConn, want string) {
		got := make([]byte, len(want))
		_, sendErr := from.WriteTo([]byte(want), to.LocalAddr())
		if _, _, err := to.ReadFrom(got); string(got) != want {
			t.Fatalf("got %q, %v, %v, want %q", got, sendErr, err, want)
		}
	}

	deliver(a, b, "before")

	undo, err := hosts.Lose(hosts.Members[0].Address, hosts.Members[1].Address)
	require.NoError(t, err)
	_, err = a.WriteTo([]byte("lost"), b.LocalAddr())
	require.NoError(t, err)
	deliver(b, a, "the other way")

	require.NoError(t, undo())
	deliver(a, b, "after")
}

// listen returns a UDP socket on a host. The calling goroutine stays in its namespace.
func listen(t *testing.T, h *Host) net.PacketConn {
	runtime.LockOSThread() // the thread ends with the test
	require.NoError(t, h.enter())
	conn, err := net.ListenPacket("udp", h.Address+":0")
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	return conn
}
