package deploy

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

// Only a host can tell whether it reaches the archive: it may have an instance role, or the only
// route to the bucket. Apply finds out with `node --check`. A dry run brings the program and the
// node's files to a private directory, and removes that again.

// checkArchivesScript reads a tar file. It avoids /tmp, which may forbid programs.
const checkArchivesScript = `trap 'exit 1' HUP INT TERM PIPE
mkdir -m 700 "$1"
trap 'rm -rf "$1"' EXIT
cd "$1"
tar -x --no-same-owner
if [ -e program.deb ]; then (` + unpackProgram + `) <program.deb >program; chmod 700 program; fi
if [ -e program ]; then program=./program; else program=holdfast; fi
"$program" node check-archives --config check.yaml`

// CheckArchives lets each new node try its archives. It follows Check in a dry run.
func (d *Deployment) CheckArchives(ctx context.Context) error {
	nodes := slices.DeleteFunc(slices.Clone(d.nodes), func(n *node) bool {
		return n.Witness || n.found.started() || n.config.Archive.URL == "" && n.config.FromArchive.URL == ""
	})
	err := remote.Each(nodes, func(_ int, n *node) error { return d.checkArchives(ctx, n) })
	if err != nil {
		return fmt.Errorf("no host was changed:\n%w", err)
	}
	return nil
}

func (d *Deployment) checkArchives(ctx context.Context, n *node) error {
	d.Progress(n.Name + ": try the archive")
	dir := "/var/cache/holdfast-check-" + rand.Text()
	files, err := d.stage(n, dir)
	if err != nil {
		return fmt.Errorf("prepare the check of %s's archive: %w", n.Name, err)
	}
	err = n.ssh.Exec(ctx, remote.Cmd{Args: remote.Shell(checkArchivesScript, dir), Stdin: files})
	if failed, ok := errors.AsType[*remote.Error](err); ok && failed.Unwrap() == nil {
		return fmt.Errorf("%s: %w: %s", n.Name, ErrRefused, strings.TrimPrefix(failed.Stderr, "holdfast: "))
	}
	return err
}

// stage returns a tar file of the node's directory, the files that Apply would upload, the program,
// and a configuration that finds them in dir.
func (d *Deployment) stage(n *node, dir string) (*bytes.Buffer, error) {
	c, contents := *n.config, map[string][]byte{}
	c.Identity = dir
	for _, name := range append(clustergen.Files(&c), &c.FromArchive.CredentialsFile, &c.FromArchive.CAFile, &c.FromArchive.AgeIdentityFile) {
		i := slices.IndexFunc(n.files, func(f *file) bool { return f.path == path.Clean(*name) })
		if i >= 0 && n.carries(n.files[i]) {
			staged := "file-" + strconv.Itoa(i)
			*name, contents[staged] = path.Join(dir, staged), n.files[i].data
		}
	}
	var err error
	switch {
	case d.Package != "" && n.found.Apt:
		contents["program.deb"], err = os.ReadFile(d.Package)
	case remote.CheckBinary(d.Binary, n.found.Arch) == nil: // otherwise the host has one
		contents["program"], err = os.ReadFile(d.Binary)
	}
	if err != nil {
		return nil, err
	}
	if contents["check.yaml"], err = c.Text(); err != nil {
		return nil, err
	}
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	if err := w.AddFS(os.DirFS(n.dir)); err != nil {
		return nil, err
	}
	for name, data := range contents {
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o700, Size: int64(len(data))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(data); err != nil {
			return nil, err
		}
	}
	return &files, w.Close()
}
