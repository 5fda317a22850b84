//go:build !linux

package childproc

import "syscall"

// DieWithParent returns attr unchanged: only Linux signals a child when its parent dies.
func DieWithParent(attr *syscall.SysProcAttr, _ syscall.Signal) *syscall.SysProcAttr { return attr }
