// Package frameworks holds the recipes of docs/fencing.md for net/http, chi, gin, echo and connect-go. Each takes
// httpfence.InHandler{} or an in-memory fence, and makes sure that the fence sees how a handler ends.
//
// Build it with "-tags nomsgpack", or gin takes three times as long to compile.
package frameworks
