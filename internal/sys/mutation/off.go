//go:build !mutations

package mutation

const chosen = ""
