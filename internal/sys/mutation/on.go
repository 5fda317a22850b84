//go:build mutations

package mutation

// chosen is set by the linker.
var chosen string
