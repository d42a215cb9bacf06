// Package frameworks holds the recipes of docs/fencing.md for an in-memory fence in front of net/http, chi, gin, echo
// and connect-go. Each recipe makes sure that the fence learns of a handler that has given up on a write.
//
// Build it with "-tags nomsgpack", or gin takes three times as long to compile.
package frameworks
