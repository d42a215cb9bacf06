package admin

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
)

// separators are the characters that divide names into parts. Besides the slash, flat names such as session:17 use the others.
const separators = "/:-_."

// checkSeparator refuses the prefix of a deletion if it ends within a part of a name, because orders would also match
// orders-archive/, and orders/1 would match orders/17. Whether the prefix may be empty is up to the caller.
func checkSeparator(cmd *cobra.Command, flag, prefix string) error {
	if prefix == "" || strings.ContainsAny(prefix[len(prefix)-1:], separators) {
		return nil
	}
	return app.Usagef(cmd, "--%s %[2]s would also match names such as %[2]s2; end it with a slash, as in %[2]s/, "+
		"or with a colon, hyphen, underscore or dot", flag, output.Visible(prefix))
}
