//go:build linux

package datacmd

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// CreatedBackup is the JSON of `backup create`.
type CreatedBackup struct {
	archive.Backup
	Node cluster.NodeID `json:"node"`
}

func (b CreatedBackup) print(w io.Writer, url string) {
	fmt.Fprintf(w, "Created backup %s from %s in %.1f s: %s, stored as %s in %s.\n",
		b.ID, b.Node, b.EndTime.Sub(b.BeginTime).Seconds(), units.Bytes(b.Size), units.Bytes(b.StoredSize), url)
	if b.Incremental() {
		fmt.Fprintf(w, "It is incremental and builds on backup %s.\n", b.Parent)
	} else if b.FullBecause != "" {
		fmt.Fprintf(w, "It is a full backup: %s.\n", b.FullBecause)
	}
	if b.ComparedBecause != "" {
		fmt.Fprintf(w, "It read the whole database: %s.\n", b.ComparedBecause)
	}
	if b.Suspect != "" {
		fmt.Fprintf(w, "Warning: it may hold a damaged page: %s. See `holdfast pages status`.\n", b.Suspect)
	}
	if len(b.Skipped) > 0 {
		fmt.Fprintf(w, "Warning: it lacks these symbolic links or special files, and what they point to: %s.\n", strings.Join(b.Skipped, ", "))
	}
}

func newBackupCreateCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON, newArchive, incremental bool
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Take a base backup now",
		Long: "Take a base backup from a standby, or from the primary if no standby can, then apply the retention.\n" +
			"Run it on any member. It returns once the backup can be restored. After Ctrl-C the backup continues.\n\n" +
			"With --incremental, only the pages that have changed since the last backup are read and stored.\n" +
			"If that backup cannot be built on, the new one is full, and the command says why.",
		Example: "  holdfast backup create\n  holdfast backup create --incremental",
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := cmd.Context()
			s, err := f.Status(ctx, env)
			if err != nil {
				return err
			} else if s.Open && s.Archive.URL == "" {
				return backup.ErrNotConfigured
			}
			send := func(req backup.Request) (out backup.Response, err error) {
				req.Incremental = incremental
				err = f.Call(ctx, env, http.MethodPost, backup.Path, req, &out)
				return out, err
			}
			if newArchive {
				if out, err := send(backup.Request{Op: backup.OpStartAnew}); err != nil {
					return err
				} else if out.Error != "" {
					return command.InfraError(errors.New(out.Error))
				}
			}
			show, done := archiveflags.Progress(env)
			out, err := backup.Create(ctx, send, show)
			done()
			if err != nil {
				return command.InfraError(err)
			}
			return command.PrintResult(env, asJSON, CreatedBackup{*out.Backup, out.Node}, func(w io.Writer, b CreatedBackup) { b.print(w, s.Archive.URL) })
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVar(&incremental, "incremental", false, "store only what has changed since the last backup")
	cmd.Flags().BoolVar(&newArchive, "new-archive", false, "start a new archive if the old one is lost and its bucket or directory is empty")
	return cmd
}
