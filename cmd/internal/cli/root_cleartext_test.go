package cli

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

func TestCommandsSendNoPasswordUnencrypted(t *testing.T) {
	t.Parallel()
	const far = "member..invalid:2379" // not a valid name, so no DNS server is asked
	password, newPassword := "FENCELOCK_CLIENT_PASSWORD=secret", "FENCELOCK_NEW_PASSWORD=secret"

	for args, variable := range map[string]string{
		"locks --user ann":      password,
		"status":                "FENCELOCK_CLIENT_JWT_FILE=token",
		"auth user add root":    newPassword,
		"auth user passwd root": newPassword,
	} {
		t.Run(args, func(t *testing.T) {
			clitest.At(far).With(variable).Run(strings.Fields(args)...).Want(t, app.ExitUsage, "unencrypted", "http://"+far)
		})
	}
}
