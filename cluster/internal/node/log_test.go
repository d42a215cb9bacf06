package node

import (
	"errors"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestFalseAlarmsAreNotLogged(t *testing.T) {
	core, seen := observer.New(zap.InfoLevel)
	log := bounded(zap.New(core)).With(zap.String("member", "a"))
	log.Debug("not wanted at this level")
	log.Error("failed to update storage version", zap.Error(errors.New("cannot detect storage schema version: missing term information")))
	log.Warn("scheme is http or unix while peer key/cert files are present; ignoring key/cert files")
	log.Error("failed to update storage version", zap.Error(errors.New("the disk is full")))
	if got := seen.All(); len(got) != 1 || got[0].ContextMap()["error"] != "the disk is full" || got[0].ContextMap()["member"] != "a" {
		t.Errorf("got %v, want only the real error", got)
	}
}
