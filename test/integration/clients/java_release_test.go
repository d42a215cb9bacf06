//go:build system && release

package main

import (
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/test/internal/workers"
)

// Flyway and Liquibase upgrade a fence that they have installed from the last jar with version 1.
func TestJavaMigratesTheFence(t *testing.T) {
	need(t, "mvn")
	const release, resources = "19cb634f", "client/java/fencelock/src/main/resources"

	dir := t.TempDir()
	archive := filepath.Join(dir, "resources.tar")
	runIn(t, "../../..", nil, "git", "archive", "--output", archive, release+":"+resources)
	runIn(t, dir, nil, "tar", "-xf", archive)

	variables := append(sharedRig(t).variables(), workers.MavenOptions(), "TEST_OLD_RESOURCES="+dir)
	runIn(t, javaDir, variables, "mvn", "--batch-mode", "--no-transfer-progress", "--projects", "fencelock", "test", "-Dtest=FenceUpgrade")
}
