//go:build release && !race

package cluster_test

import "testing"

// This is the whole matrix, of which TestEveryFileDamaged runs a part.
func TestEveryFileDamagedInMoreWays(t *testing.T) {
	t.Parallel()
	const random = 7
	t.Run("one stopped", damageTrial{members: 1, random: random}.run)
	t.Run("one crashed", damageTrial{members: 1, crash: true, random: random}.run)
	t.Run("three stopped", damageTrial{members: 3, random: random}.run)
	t.Run("three crashed", damageTrial{members: 3, crash: true, random: random}.run)
}
