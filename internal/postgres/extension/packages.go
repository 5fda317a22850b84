package extension

import (
	"bytes"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

// PackageStatus is the file that changes whenever dpkg installs or removes a package.
const PackageStatus = "var/lib/dpkg/status"

// auxiliary packages come with the server or with an extension, or only serve debugging.
var auxiliary = regexp.MustCompile(`^jit|(^|-)(dbgsym|dbg|scripts|doc)$`)

// Packages returns NAME of each Debian package postgresql-MAJOR-NAME that is installed under root,
// and those of the given extensions that neither they nor the server's package provide.
func Packages(root fs.FS, major int, extensions []string) (names, unpackaged []string) {
	server := fmt.Sprintf("var/lib/dpkg/info/postgresql-%d", major)
	lists, _ := fs.Glob(root, server+`[.:\-]*list`) // the pattern is valid
	unpackaged = slices.Clone(extensions)
	for _, list := range lists {
		files, _ := fs.ReadFile(root, list) // an unreadable package provides nothing
		unpackaged = slices.DeleteFunc(unpackaged, func(name string) bool {
			return bytes.Contains(files, []byte("/extension/"+name+".control\n")) || bytes.Contains(files, []byte("/extension/"+name+"--"))
		})
		name, isExtension := strings.CutPrefix(strings.TrimSuffix(list, ".list"), server+"-")
		name, _, _ = strings.Cut(name, ":") // the architecture
		// A removed package may leave a list of its configuration files.
		if isExtension && !auxiliary.MatchString(name) && bytes.Contains(files, []byte("/usr/")) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, unpackaged
}
