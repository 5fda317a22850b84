package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
)

// node is a host with its database and at most one process that replicates or follows it.
type node struct {
	File
	log        io.Writer
	litestream string // the program's path
	proc       place.Process
}

func newNode(env setup.Env, h place.Host) *node {
	return &node{File: fileOn(h), log: env.Log(h.Name())}
}

// reset leaves an empty directory, and what a power cut or a lost disk may have removed.
func (n *node) reset(ctx context.Context, bucket *s3.Server) error {
	if err := n.stop(ctx); err != nil {
		return err
	}
	if _, err := setup.Shell(ctx, n.Host, `rm -rf "$1" && mkdir "$1"`, path.Dir(n.Path)); err != nil {
		return err
	}
	return n.equip(ctx, bucket)
}

// equip gives the host Litestream and access to the bucket.
func (n *node) equip(ctx context.Context, bucket *s3.Server) (err error) {
	if n.litestream, err = litestreamProgram.On(ctx, n.Host); err != nil {
		return err
	}
	return bucket.Authorize(ctx, n.Host)
}

// command gives a program access to the bucket.
func (n *node) command(program string, args ...string) place.Cmd {
	return place.Cmd{Path: program, Args: args, Env: []string{
		"AWS_SHARED_CREDENTIALS_FILE=" + s3.CredentialsFile(n.Host), "SSL_CERT_FILE=" + s3.CAFile(n.Host), s3.NoMetadataService,
	}}
}

func (n *node) start(ctx context.Context, cmd place.Cmd) (err error) {
	cmd.Stdout, cmd.Stderr, cmd.Dir = n.log, n.log, path.Dir(n.Path)
	n.proc, err = n.Host.Start(ctx, cmd)
	return err
}

// runRecovery runs a restore or a promotion. A replica that yields no database breaks the promise.
func (n *node) runRecovery(ctx context.Context, cmd place.Cmd) error {
	cmd.Stdout = n.log
	_, err := n.Host.Run(ctx, cmd)
	var exit *place.ExitError
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	case errors.As(err, &exit):
		return fmt.Errorf("%w: %w", setup.ErrDataUnreadable, err)
	}
	return err
}

// exited returns an error if the process has ended by itself.
func (n *node) exited() error {
	if n.proc == nil {
		return nil
	}
	select {
	case <-n.proc.Done():
		return fmt.Errorf("replication on %[1]s ended: %[2]w; see %[1]s.log", n.Host.Name(), cmp.Or(n.proc.Wait(), errors.New("exit code 0")))
	default:
		return nil
	}
}

func (n *node) stop(ctx context.Context) error {
	if n.proc == nil {
		return nil
	}
	const sigterm, grace = 15, 2 * time.Minute
	ctx, cancel := setup.Within(ctx, grace)
	defer cancel()
	err := n.proc.Signal(sigterm) // fails if it has exited
	select {
	case <-n.proc.Done():
		n.proc = nil
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop replication on %s: %w", n.Host.Name(), cmp.Or(err, context.Cause(ctx)))
	}
}
