// Package input interprets what people type and save: text files, durations, numbers, paths and lists. Flags, variables,
// files and HTTP parameters all come through here, so that a spelling means the same in each of them.
//
// Input either means what its writer meant, or is refused. An error says what to write instead, and leaves it to the caller
// to name the value and its source.
//
// The values of records are bytes, not text. They must never pass through this package.
package input
