//go:build !mutations

package cluster

// MutationsEnabled reports whether this build contains the mutations.
const MutationsEnabled = false
