package instancetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
)

// template is a tar of the first data directory that Begin has created. The file has no name, so it
// ends with the process.
var template struct {
	sync.Mutex
	file *os.File
}

// createFromTemplate is a faster Create. All such directories have the same system identifier.
func (n *Node) createFromTemplate(ctx context.Context) error {
	template.Lock()
	defer template.Unlock()
	if template.file == nil {
		return n.createTemplate(ctx)
	}
	if err := os.MkdirAll(n.Cfg.DataDir, 0o700); err != nil {
		return err
	}
	if err := n.tar(ctx, "-x", io.NewSectionReader(template.file, 0, math.MaxInt64), nil); err != nil {
		return err
	}
	incarnation, err := datadir.NewIncarnation()
	if err != nil {
		return err
	}
	return n.Data.SaveIncarnation(n.Cfg.DataDir, incarnation)
}

// createTemplate creates the data directory and saves it. The caller holds the template's lock.
func (n *Node) createTemplate(ctx context.Context) error {
	if _, err := n.Create(ctx); err != nil {
		return err
	}
	f, err := os.CreateTemp("", "hfi")
	if err != nil {
		return err
	}
	if err := os.Remove(f.Name()); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := n.tar(ctx, "-c", nil, f); err != nil {
		return errors.Join(err, f.Close())
	}
	template.file = f
	return nil
}

func (n *Node) tar(ctx context.Context, mode string, in io.Reader, out io.Writer) error {
	cmd := exec.CommandContext(ctx, "tar", mode, "-p", "-f", "-", "-C", n.Cfg.DataDir, ".")
	var stderr strings.Builder
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, out, &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("tar %s in %s: %w: %s", mode, n.Cfg.DataDir, err, &stderr)
	}
	return nil
}
