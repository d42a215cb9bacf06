package admin

import (
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

func TestFieldsAreDocumented(t *testing.T) {
	clitest.WantDocumented(t, map[string][]any{
		"status":                         {clusterState{}, memberState{}, silentEndpoint{}},
		"member add, member replace":     {added{}},
		"member promote, member remove":  {changed{}},
		"store usage":                    {storeUsage{}, storeGroup{}, storeSize{}},
		"store purge":                    {purged{}},
		"alarm list":                     {alarm{}},
		"alarm clear":                    {defragmentedMember{}},
		"snapshot save, snapshot verify": {snapshotState{}, snapshotMember{}},
		"snapshot restore":               {restored{}},
		"cert create":                    {certFiles{}, certFile{}},
		"sql":                            {script{}},
		"auth apply --dry-run":           {authPlan{}, authChange{}},
		"auth list":                      {authState{}, authUser{}, keyRight{}},
	})
}
