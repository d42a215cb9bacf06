//go:build release

package main

import "testing"

func TestLeadersUnderMoreFaults(t *testing.T) { testLeaders(t, false) }
