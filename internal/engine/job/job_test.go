package job

import (
	"strings"
	"testing"
)

func TestAdviceKeepsShellQuoting(t *testing.T) {
	const want = `run "fencelock jobs forget 'it'\''s'"`
	if _, _, err := (Job{Name: "it's"}).decide([]byte("garbage")); err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("got %v, want it to end in %s", err, want)
	}
}
