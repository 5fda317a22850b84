// Package sample has a test of each outcome.
package sample

import (
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestPasses(t *testing.T) { t.Run("sub", func(*testing.T) {}) }
func TestFails(t *testing.T)  { t.Run("sub", func(t *testing.T) { t.Error("the evidence") }) }
func TestKilled(*testing.T)   { _ = syscall.Kill(syscall.Getpid(), syscall.SIGKILL) }
func TestExits(*testing.T)    { syscall.Exit(0) }

func TestSkipLong(t *testing.T)          { testenv.SkipUnlessLong(t) }
func TestSkipSubtest(t *testing.T)       { t.Run("a/b", func(t *testing.T) { testenv.SkipUnlessLong(t) }) }
func TestSkipVM(t *testing.T)            { testenv.SkipFor(t, testenv.VMSuite, "later") }
func TestSkipMissing(t *testing.T)       { testenv.SkipMissing(t, "frob", "get it") }
func TestSkipNotApplicable(t *testing.T) { testenv.SkipNotApplicable(t, "nothing to check") }

func TestSkipPlain(t *testing.T) {
	t.Log("not the reason")
	t.Skip("needs root")
}
