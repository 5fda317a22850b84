package deploy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// bucketKey is a new credentials file.
type bucketKey struct {
	flag, source string
	key          string // in node.yaml
	bucket       func(*config.Archive) *bucket.Options
	data         []byte
}

func (d *Deployment) loadKeys() (err error) {
	for _, k := range []bucketKey{
		{flag: "--bucket-key", source: d.BucketKey, key: "archive.credentials_file", bucket: func(a *config.Archive) *bucket.Options { return &a.Options }},
		{flag: "--copy-bucket-key", source: d.CopyBucketKey, key: "archive.copy_to.credentials_file", bucket: func(a *config.Archive) *bucket.Options { return &a.CopyTo.Options }},
	} {
		if k.source == "" {
			continue
		}
		if k.data, err = config.ReadFile(k.source); err != nil {
			return fmt.Errorf("%s: %w", k.flag, err)
		}
		if !strings.Contains(strings.ToLower(string(k.data)), "aws_secret_access_key") {
			return fmt.Errorf("%s %s: give a file with [default], aws_access_key_id and aws_secret_access_key", k.flag, k.source)
		}
		d.keys = append(d.keys, k)
	}
	return nil
}

// tryKeyScript reads the key, whose size is $2, and then a node.yaml that names it. /run is in memory.
const tryKeyScript = `trap 'exit 1' HUP INT TERM PIPE
mkdir -m 700 "$1"
trap 'rm -rf "$1"' EXIT
cat >"$1/both"
head -c "$2" "$1/both" >"$1/key"
tail -c "+$(($2 + 1))" "$1/both" >"$1/node.yaml"
holdfast node check-archives --write --config "$1/node.yaml"`

// tryKeys has every running data member use the new keys once, before any member depends on them.
func (d *Deployment) tryKeys(ctx context.Context) error {
	for _, k := range d.keys {
		err := remote.Each(d.nodes, func(_ int, n *node) error {
			if n.Witness || !n.found.started() {
				return nil
			}
			d.Progress(n.Name + ": try " + k.source)
			return n.tryKey(ctx, k)
		})
		if err != nil {
			return fmt.Errorf("no host was changed:\n%w", err)
		}
	}
	return nil
}

func (n *node) tryKey(ctx context.Context, k bucketKey) error {
	c, dir := *n.found.config, "/run/holdfast-check-"+rand.Text()
	replaced := k.bucket(&c.Archive).CredentialsFile
	if replaced == "" {
		return fmt.Errorf("%s: %w: %s replaces the file of %s, which is not set; set it in node.yaml on each member first", n.Name, ErrRefused, k.flag, k.key)
	}
	for _, o := range []*bucket.Options{&c.Archive.Options, &c.Archive.CopyTo.Options} {
		if o.CredentialsFile == replaced { // both archives may share it
			o.CredentialsFile = dir + "/key"
		} else {
			o.URL = "" // its key may be what the next run repairs
		}
	}
	if c.Archive.URL == "" {
		c.Archive.Options, c.Archive.CopyTo.URL = c.Archive.CopyTo.Options, ""
	}
	if c.Archive.CopyTo.URL == "" {
		c.Archive.CopyTo = config.ArchiveCopy{}
	}
	c.FromArchive = config.FromArchive{}
	text, err := c.Text()
	if err != nil {
		return err
	}
	err = n.ssh.Exec(ctx, remote.Cmd{Args: remote.Shell(tryKeyScript, dir, fmt.Sprint(len(k.data))), Stdin: strings.NewReader(string(k.data) + string(text))})
	failed, ok := errors.AsType[*remote.Error](err)
	switch {
	case !ok || failed.Unwrap() != nil:
		return err
	case strings.Contains(failed.Stderr, "unknown flag") || strings.Contains(failed.Stderr, "unknown command"):
		return fmt.Errorf("%s: %w: its holdfast cannot try a key; run this command with --upgrade in place of %s first", n.Name, ErrRefused, k.flag)
	}
	return fmt.Errorf("%s: %w: the key in %s does not work: %s", n.Name, ErrRefused, k.source, strings.TrimPrefix(failed.Stderr, "holdfast: "))
}

// keySteps need no reload: an agent reads the file again when the store refuses its key.
func (d *Deployment) keySteps(n *node) (steps []step) {
	if n.Witness || !n.found.started() {
		return nil
	}
	for _, k := range d.keys {
		file := k.bucket(&n.found.config.Archive).CredentialsFile
		steps = append(steps, step{"replace " + file + " with " + k.source, func(ctx context.Context) error { return n.put(ctx, file, k.data, 0o600) }})
	}
	return steps
}

// useKeys puts the new keys in place of the files that this machine has.
func (d *Deployment) useKeys(n *node) {
	for _, k := range d.keys {
		for _, f := range n.files {
			if f.path == filepath.Clean(k.bucket(&n.config.Archive).CredentialsFile) {
				f.source, f.data, f.given = k.source, k.data, true
			}
		}
	}
}

// saveKeys replaces the directory's copies of the former keys.
func (d *Deployment) saveKeys() error {
	for _, n := range d.nodes {
		for _, f := range n.files {
			if _, inside := n.inIdentity(f.path); !f.given || !inside {
				continue
			}
			for _, local := range f.searched {
				if _, err := os.Stat(local); err != nil {
					continue
				}
				if err := atomicfile.Write(local, f.data, f.mode); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
