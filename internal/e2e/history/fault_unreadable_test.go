package history

// unreadable-file fails every rewind of its member, and every clone from it.
var _ = register(operation{name: "unreadable-file", kind: fault, tells: []string{"data-directory"}, run: func(a *act) func() {
	a.on.shell("rm -f notes.txt; umask 777; echo > notes.txt")
	return func() { a.on.shell("rm -f notes.txt; sync .") }
}})
