package admin_test

import (
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

func TestMain(m *testing.M) { clitest.Main(m, cli.Main) }
