package datacmd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

// branchFlags are shared by the subcommands of `branch`.
type branchFlags struct {
	env    command.Env
	dir    string
	asJSON bool
}

func (f *branchFlags) store() branch.Store {
	fallback := "/var/lib/holdfast-branches"
	if !f.env.Root {
		fallback = filepath.Join(cmp.Or(f.env.Getenv("XDG_DATA_HOME"), filepath.Join(f.env.Getenv("HOME"), ".local/share")), "holdfast/branches")
	}
	return branch.Store(cmp.Or(f.dir, f.env.Getenv("HOLDFAST_BRANCHES"), fallback))
}

func newBranchCmd(env command.Env) *cobra.Command {
	f := &branchFlags{env: env}
	cmd := &cobra.Command{
		Use:   "branch",
		Short: "Run writable copies of a database from its archive",
		Long: `A branch is a full copy of the database that runs on another port of this host.
It never writes to the archive. Its subscriptions and scheduled jobs are off, and its user mappings are dropped.

Branches live in --dir, $HOLDFAST_BRANCHES, /var/lib/holdfast-branches for root,
or ~/.local/share/holdfast/branches.`,
		Example: "  holdfast branch create trial --from s3://backups/pg/shop\n  holdfast branch drop trial",
	}
	cmd.PersistentFlags().StringVar(&f.dir, "dir", "", "`directory` that holds the branches")
	for _, sub := range []*cobra.Command{f.createCmd(), f.listCmd(), f.startCmd()} {
		sub.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
		cmd.AddCommand(sub)
	}
	cmd.AddCommand(f.dropCmd())
	return cmd
}

func (f *branchFlags) createCmd() *cobra.Command {
	var from archiveflags.Location
	var recovery archiveflags.Recovery
	var port uint16
	var listen string
	var scrub []string
	var o branch.Options
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Restore a copy of the database and start it",
		Long:  "Restore a copy and start it. With --scrub, it keeps only those databases, and none of the passwords.",
		Example: `  holdfast branch create before-drop --from s3://backups/pg/shop --to-time "10 minutes ago"
  holdfast branch create staging --replace --scrub app=scrub.sql --listen 10.0.0.9:5500`,
		Args: command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if o.Listen, o.Port, err = parseListen(listen, port); err != nil {
				return err
			}
			if o.Scrub, err = readScrubFiles(scrub); err != nil {
				return err
			}
			if _, err := os.Stat("/run/systemd/system"); err == nil && f.env.Root {
				o.Program, _ = os.Executable() // without it, the output says that the branch does not start at boot
			}
			o.Restore = recovery.Options
			a, err := from.OpenCurrent(cmd.Context(), o.Restore)
			if err != nil {
				return err
			}
			announceTarget(f.env, a, o.Restore.Target)
			if o.Restore.BinDir == "" {
				o.Restore.BinDir = from.BinDir(cmd.Context())
			}
			// A branch is how people read the commits of a history that their cluster has left.
			accepted := append(slices.Clip(recovery.Accept), string(archiveapi.OtherHistory))
			var refused error
			o.Accept = func(r restore.Result) error {
				refused = archiveflags.RefuseLosses(r.Losses, accepted, "It was discarded.")
				if refused != nil {
					printRestoreWarnings(f.env.Stderr, r)
				}
				return refused
			}
			var done func()
			o.Restore.Progress, done = archiveflags.Progress(f.env)
			var b branch.Branch
			err = localnode.SpareReserves(cmd.Context(), f.env, from.ConfigFile(), string(f.store()), &o.Restore, func(ctx context.Context) (err error) {
				b, err = f.store().Create(ctx, a, args[0], o)
				return err
			})
			done()
			if refused != nil {
				return err
			} else if err != nil {
				return archiveflags.WithExitCode(err)
			}
			if err := command.PrintResult(f.env, f.asJSON, b, printBranch); err != nil {
				return err
			}
			return archiveflags.RefuseLosses(b.Losses, accepted, "Branch "+b.Name+" is kept until you drop it.")
		},
	}
	from.Register(cmd, f.env)
	recovery.Register(cmd, f.env)
	recovery.RegisterTarget(cmd)
	recovery.RegisterAcceptLoss(cmd)
	cmd.Flags().Uint16Var(&port, "port", 0, "`port` on 127.0.0.1 (default: the first free one from 5500)")
	cmd.Flags().BoolVar(&o.Replace, "replace", false, "replace the branch of this name, once the new one is ready")
	cmd.Flags().BoolVar(&o.KeepMappings, "keep-user-mappings", false, "let foreign tables read and write the same servers as production")
	cmd.Flags().StringArrayVar(&scrub, "scrub", nil, "run SQL before anybody can connect, as `DATABASE=FILE`; repeatable")
	cmd.Flags().StringVar(&listen, "listen", "", "with --scrub: listen on this `IP[:PORT]`")
	return cmd
}

func parseListen(listen string, port uint16) (host string, _ int, err error) {
	if listen == "" {
		return "", int(port), nil
	}
	if address, err := netip.ParseAddr(strings.Trim(listen, "[]")); err == nil && address.Zone() == "" {
		return address.String(), int(port), nil
	}
	both, err := netip.ParseAddrPort(listen)
	if err != nil || both.Addr().Zone() != "" || port != 0 && port != both.Port() {
		return "", 0, fmt.Errorf("--listen %s: give an IP address of this host and one port, such as 10.0.0.9:5500, or 0.0.0.0:5500 for every address", listen)
	}
	return both.Addr().String(), int(both.Port()), nil
}

// maxScrubSize is the size limit of a --scrub file, in bytes.
const maxScrubSize = 64 << 20

// readScrubFiles joins the files of one database in their order.
func readScrubFiles(flags []string) (map[string][]byte, error) {
	scripts := map[string][]byte{}
	for _, flag := range flags {
		database, file, _ := strings.Cut(flag, "=")
		if database == "" || file == "" {
			return nil, fmt.Errorf("--scrub %s: name the database and the file, as in --scrub app=scrub.sql", flag)
		}
		text, err := fileops.ReadLimited(file, maxScrubSize)
		if err == nil {
			text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text)
		}
		if err != nil {
			return nil, fmt.Errorf("--scrub: %w", err)
		}
		if len(bytes.TrimSpace(text)) == 0 {
			return nil, fmt.Errorf("--scrub: %s is empty. If %s needs no scrubbing, write a comment that says so", file, database)
		}
		scripts[database] = slices.Concat(scripts[database], text, []byte("\n;\n"))
	}
	return scripts, nil
}

func printBranch(w io.Writer, b branch.Branch) {
	if len(b.Logins) == 0 {
		fmt.Fprintf(w, "Branch %s is running on %s. Roles have the same passwords as in the source.\n", b.Name, b.Address())
	} else {
		printScrubbedBranch(w, b)
	}
	printRestoreWarnings(w, b.Result)
	fmt.Fprintf(w, "Last commit from the source: %s\n\nConnect as the superuser:\n  psql %s\n", lastCommitText(b.Result), shellword.Join(b.DSN))
}

func printScrubbedBranch(w io.Writer, b branch.Branch) {
	fmt.Fprintf(w, "Branch %s is scrubbed, and running on %s.\n\n", b.Name, b.Address())
	for _, l := range b.Logins {
		fmt.Fprintf(w, "  %s\n", &url.URL{Scheme: "postgresql", User: url.User(l.Role), Host: b.Address(), Path: "/" + l.Database, RawQuery: "sslmode=require"})
	}
	fmt.Fprintf(w, "\nThe password is in %s, and a replacement keeps it.\n", b.PasswordFile)
	if b.Unit != "" {
		fmt.Fprintf(w, "It starts at boot, as %s.\n", b.Unit)
	} else {
		fmt.Fprintf(w, "It does not start at boot, because that needs root and systemd: run `holdfast branch start %s` then.\n", b.Name)
	}
}

func (f *branchFlags) listCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the branches on this host",
		Example: "  holdfast branch list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := f.store().List(cmd.Context())
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			return command.PrintResult(f.env, f.asJSON, all, func(w io.Writer, all []branch.Branch) {
				if len(all) == 0 {
					fmt.Fprintf(w, "No branches in %s. Create one with `holdfast branch create`.\n", f.store())
					return
				}
				table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
				fmt.Fprintln(table, "NAME\tSTATE\tPORT\tLAST SOURCE COMMIT\tSOURCE")
				for _, b := range all {
					fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\n", b.Name, b.State, b.Port, lastCommitText(b.Result), b.Source)
				}
				_ = table.Flush()
			})
		},
	}
}

func (f *branchFlags) startCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "start NAME",
		Short:   "Start a stopped branch, as after a reboot",
		Example: "  holdfast branch start trial",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := f.store().Start(cmd.Context(), args[0])
			if err != nil {
				return archiveflags.WithExitCode(err)
			}
			return command.PrintResult(f.env, f.asJSON, b, printBranch)
		},
	}
}

func (f *branchFlags) dropCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "drop NAME",
		Short:   "Stop a branch and delete its data",
		Example: "  holdfast branch drop trial",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			err := f.store().Drop(cmd.Context(), args[0])
			if err == nil {
				fmt.Fprintf(f.env.Stdout, "Dropped branch %s.\n", args[0])
			}
			return archiveflags.WithExitCode(err)
		},
	}
}
