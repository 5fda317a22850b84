package deploy

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// file is a file that node.yaml names, such as S3 credentials.
type file struct {
	key      string // in node.yaml
	path     string // on the host
	mode     fs.FileMode
	searched []string // on this machine, in order
	source   string   // the first of them that exists, or empty
	data     []byte   // of source
	given    bool     // source is from an option
	hostSum  string   // empty if the host lacks it
}

// inIdentity returns a path on the host relative to the node's configuration directory.
func (n *node) inIdentity(name string) (relative string, inside bool) {
	return strings.CutPrefix(name, path.Clean(n.config.Identity)+"/")
}

// findFiles looks on this machine for each file that node.yaml names.
func (d *Deployment) findFiles(n *node) error {
	n.files = nil
	caKey, _ := os.Stat(filepath.Join(d.Dir, pki.CAKeyFile))
	for _, f := range n.config.NamedFiles() {
		n.files = append(n.files, &file{key: f.Key, path: f.Path, mode: f.Mode})
	}
	for _, f := range n.files {
		if relative, inside := n.inIdentity(f.path); inside {
			f.searched = []string{filepath.Join(n.dir, relative), filepath.Join(d.Dir, relative)}
		} else if f.mode != config.ProgramMode { // this machine's programs may not run there
			f.searched = []string{f.path}
		}
		for _, source := range f.searched {
			info, err := os.Stat(source)
			if err != nil || !info.Mode().IsRegular() {
				continue
			}
			if os.SameFile(info, caKey) {
				return n.config.At(f.key, fmt.Errorf("%s is the cluster's CA key, which must stay off the hosts", source))
			}
			data, err := fileops.ReadLimited(source, fileops.SmallFileLimit)
			if err != nil {
				return n.config.At(f.key, err)
			}
			f.source, f.data = source, data
			break
		}
	}
	d.useKeys(n)
	return nil
}

const sumScript = `for f; do if [ -f "$f" ]; then sha256sum <"$f" | cut -c1-64; else echo -; fi; done`

func (n *node) inspectFiles(ctx context.Context) error {
	if len(n.files) == 0 {
		return nil
	}
	var paths []string
	for _, f := range n.files {
		paths = append(paths, f.path)
	}
	out, err := n.ssh.Script(ctx, sumScript, paths...)
	sums := strings.Fields(out)
	if err != nil || len(sums) != len(paths) {
		return cmp.Or(err, fmt.Errorf("%s: unexpected output %q", n.ssh.Target, out))
	}
	for i, f := range n.files {
		f.hostSum = strings.Trim(sums[i], "-")
	}
	return nil
}

// carries reports whether to upload f. It replaces a file only in the configuration directory
// of a node that has never run.
func (n *node) carries(f *file) bool {
	if _, inside := n.inIdentity(f.path); !n.found.started() {
		return f.source != "" && (f.hostSum == "" || inside || f.given)
	}
	// An operator may have removed the keys of the restored archive on purpose.
	return f.source != "" && f.hostSum == "" && !strings.HasPrefix(f.key, "from_archive.")
}

func (n *node) fileSteps() (steps []step) {
	for _, f := range n.files {
		if !n.carries(f) {
			continue
		}
		steps = append(steps, step{"upload " + f.source + " as " + f.path, func(ctx context.Context) error {
			return n.put(ctx, f.path, f.data, f.mode)
		}})
	}
	return steps
}

// missingFiles lists the files that a new node would start without.
func (n *node) missingFiles() (list []string) {
	for _, f := range n.files {
		if f.source != "" || f.hostSum != "" || n.found.started() {
			continue
		}
		problem := fmt.Sprintf("%s names %s, which the host lacks; put it there", f.key, f.path)
		if len(f.searched) > 0 {
			problem += ", or on this machine as " + strings.Join(f.searched, " or ")
		}
		list = append(list, problem)
	}
	return list
}

// warnOfKeptFiles names the host's files that differ from this machine's and stay.
func (d *Deployment) warnOfKeptFiles(n *node) {
	for _, f := range n.files {
		if f.source == "" || f.hostSum == "" || f.hostSum == sum(f.data) || f.given || n.carries(f) {
			continue
		}
		advice := "replace it on the host and run `holdfast config reload`"
		switch f.key {
		case "archive.credentials_file":
			advice = "add --bucket-key FILE"
		case "archive.copy_to.credentials_file":
			advice = "add --copy-bucket-key FILE"
		}
		d.warn("%s: %s differs from %s and is kept; to change it, %s", n.Name, f.path, f.source, advice)
	}
}
