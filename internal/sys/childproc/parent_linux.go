package childproc

import "syscall"

// DieWithParent makes the kernel send sig to the program when this process ends, and returns attr.
// Start the program with Run or Start.
func DieWithParent(attr *syscall.SysProcAttr, sig syscall.Signal) *syscall.SysProcAttr {
	attr.Pdeathsig = sig
	return attr
}
