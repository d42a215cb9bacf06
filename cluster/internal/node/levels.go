package node

import (
	"slices"
	"strings"

	"go.uber.org/zap/zapcore"
)

// The messages in this file are those of etcd 3.7. If a later one rewords a warning, it shows up in the log again.

// These messages tell the state of the connection to a peer.
const (
	peerActive    = "peer became active"
	peerInactive  = "peer became inactive (message send to peer failed)"
	peerUnhealthy = "prober detected unhealthy status"
)

// levelOf returns the level that an entry of etcd deserves, whose own is info, warn or error.
func levelOf(e zapcore.Entry, fields []zapcore.Field, leaderless bool) zapcore.Level {
	if e.Level == zapcore.InfoLevel && !isEvent(e.Message) || isExpected(e.Message, fields, leaderless) {
		return zapcore.DebugLevel
	}
	return e.Level
}

// isEvent reports whether a message of the level info is about something that an operator has done.
func isEvent(message string) bool {
	switch message {
	case "enabled authentication", "disabled authentication",
		"successfully sent database snapshot to client", "finished defragmenting directory":
		return true
	}
	return false
}

// isExpected reports whether a warning or error is harmless, or a symptom of what is reported elsewhere.
func isExpected(message string, fields []zapcore.Field, leaderless bool) bool {
	reason := fieldText(fields, "error")
	switch message {
	// Advice about settings that fencelock uses on purpose.
	case "Running http and grpc server on single port. This is not recommended for production.",
		"it isn't recommended to use default name, please set a value for --name. " +
			"Note that etcd might run into issue when multiple members have the same default name",
		"simple token is not cryptographically signed":
		return true

	// The member stops. If it was not asked to, Wait returns why.
	case "setting up serving from embedded etcd failed.",
		"stopping insecure grpc server due to error", "stopped insecure grpc server due to error",
		"stopping secure grpc server due to error", "stopped secure grpc server due to error",
		"data-dir used by this member must be removed", "server has stopped; skipping GoAttach":
		return true
	case "server error":
		return containsAny(reason, "permanently removed")
	case "leadership transfer failed": // HandOver says so
		return true

	// A peer is away, or is being added, replaced or removed. ReportCluster says so.
	case peerInactive, peerUnhealthy, "lost TCP streaming connection with remote peer",
		"closed TCP streaming connection with remote peer", "failed to reach the peer URL", "failed to get version",
		"failed to get cluster response", "failed hash kv request", "failed to get downgrade enabled status":
		return reason == "" || isDisconnect(reason)
	case "failed to find remote peer in cluster", "rejected stream from remote peer because it was removed",
		"rejected Raft message from removed member", "ignored streaming request; ID mismatch",
		"skipped removing already removed peer", "skipped attributes update of removed member":
		return true
	case "dropped internal Raft message since sending buffer is full (overloaded network)",
		"dropped internal Raft message since sending buffer is full":
		return fieldText(fields, "remote-peer-active") == "false"

	// A request was refused, and its sender has the error.
	case "failed to apply request":
		return strings.HasPrefix(reason, "auth: ") ||
			containsAny(reason, "lease not found", "lease already exists", "required revision has been compacted")
	case "Validation on configuration change failed":
		return strings.HasPrefix(reason, "membership: ")

	// Requests wait for a leader. The gate says that there is none.
	case "waiting for ReadIndex response took too long, retrying": // twice a second, until the next message
		return true
	case "timed out waiting for read index response (local node might have slow network)",
		"failed to publish local member to cluster through raft", "failed to get read index from Raft",
		"Failed to check current member's leadership", "failed to revoke lease":
		return leaderless
	case "apply request took too long":
		return leaderless && reason != ""
	}

	// That TLS is ignored sounds like a security hole, but if TLS is configured, this is only about the socket in
	// the data directory, see cluster/embed.go. The term is missing until a new member has stored its first one.
	return strings.HasPrefix(message, "scheme is http or unix while ") || containsAny(reason, "missing term information")
}

// isDisconnect reports whether an error only says that a peer is not there. One about certificates says more.
func isDisconnect(reason string) bool {
	return containsAny(reason, "EOF", "connection refused", "connection reset", "broken pipe", "no route to host",
		"network is unreachable", "no such host", "i/o timeout", "context canceled", "context deadline exceeded",
		"use of closed network connection", "failed to find local node", "permanently removed", "stopped")
}

func containsAny(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}
