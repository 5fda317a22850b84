package clusterdir

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/logs"
)

// LogStreamFlag makes `holdfast logs` print JSON with marks, and end with its standard input.
const LogStreamFlag = "stream"

// Logs returns the logs of the named member, or of all for "".
func (d *Dir) Logs(ctx context.Context, name string, q logs.Query) (sources []logs.Source, err error) {
	if name != "" {
		m, err := d.Named(ctx, name)
		return []logs.Source{m.logs(q)}, err
	}
	members, err := d.Members(ctx)
	for _, m := range members {
		sources = append(sources, m.logs(q))
	}
	return sources, err
}

func (m Member) logs(q logs.Query) logs.Source {
	args := []string{"holdfast", "logs", "--" + LogStreamFlag, "--config", m.Config, "--since", q.Since.Format(time.RFC3339), fmt.Sprint("--follow=", q.Follow)}
	return func(ctx context.Context, send func(logs.Entry)) error {
		stdin, keepOpen := io.Pipe()
		defer keepOpen.Close() //nolint:errcheck // a pipe
		entries, stdout := io.Pipe()
		decoded := make(chan error, 1)
		go func() {
			decoded <- logs.Decode(entries, send)
			_ = entries.Close()
		}()
		err := m.SSH.Exec(ctx, remote.Cmd{Args: args, Stdin: stdin, Stdout: stdout})
		_ = stdout.Close()
		if err := cmp.Or(err, <-decoded); err != nil {
			return fmt.Errorf("logs of %s are missing: %w", m.Name, err)
		}
		return nil
	}
}
