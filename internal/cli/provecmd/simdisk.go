//go:build linux

package provecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab/disk"
	"github.com/holdfast-db/holdfast/internal/lab/disk/control"
	"github.com/holdfast-db/holdfast/internal/lab/disk/fuse"
)

func newSimdiskCmd(env command.Env) *cobra.Command {
	var o simdiskOptions
	kinds := make([]string, 0, 8)
	about := ""
	for _, k := range disk.NamedDisks() {
		kinds = append(kinds, k.Name)
		about += fmt.Sprintf("  %-14s %s\n", k.Name, k.About)
	}
	cmd := &cobra.Command{
		Use:   "simdisk --disk NAME BACKING MOUNTPOINT",
		Short: "Mount a simulated disk for power-loss tests",
		Long: "Mount a simulated disk and stay in the foreground. Writes are volatile until flushed, flushes\n" +
			"have the latency of the chosen disk, and `simdisk cut` simulates a power cut.\n" +
			"BACKING is the directory that stores durable data. MOUNTPOINT must be an empty directory.\n\n" +
			"Disks:\n" + about,
		Example: "  mkdir -p /tmp/mnt && holdfast simdisk --disk cloud-volume /tmp/backing /tmp/mnt\n" +
			"  holdfast simdisk cut /tmp/backing.sock",
		Args: command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error { return runSimdisk(cmd.Context(), env, o, args) },
	}
	f := cmd.Flags()
	f.StringVar(&o.disk, "disk", "", "disk model: "+strings.Join(kinds, ", "))
	f.StringVar(&o.profile, "profile", string(disk.Ext4), "file system durability rules: "+joined(disk.Profiles()))
	f.StringVar(&o.crash, "crash", string(disk.LoseAll), "what happens to unflushed data in a power cut: "+joined(disk.Policies()))
	f.StringVar(&o.size, "size", "0", "capacity in bytes, or with K, M, G or T; 0: limited only by BACKING")
	f.Uint64Var(&o.seed, "seed", 1, "random seed for latencies and crashes")
	f.StringVar(&o.socket, "control", "", "control socket (default BACKING.sock)")
	f.BoolVar(&o.lifeline, "lifeline", false, "cut the power and exit when standard input closes")
	f.Int64Var(&o.dirtyLimit, "dirty-limit", disk.DefaultDirtyLimit, "maximum dirty bytes before writers block")
	f.BoolVar(&o.nonempty, "nonempty", false, "allow a non-empty mount point; its contents are hidden while mounted")
	_ = cmd.MarkFlagRequired("disk")
	_ = cmd.RegisterFlagCompletionFunc("disk", cobra.FixedCompletions(kinds, cobra.ShellCompDirectiveNoFileComp))
	_ = cmd.RegisterFlagCompletionFunc("crash", cobra.FixedCompletions(strings.Split(joined(disk.Policies()), ", "), cobra.ShellCompDirectiveNoFileComp))
	_ = cmd.RegisterFlagCompletionFunc("profile", cobra.FixedCompletions(strings.Split(joined(disk.Profiles()), ", "), cobra.ShellCompDirectiveNoFileComp))
	cmd.AddCommand(simdiskControlCmds(env)...)
	return cmd
}

// joined lists names for a help text.
func joined[T ~string](names []T) string {
	all := make([]string, len(names))
	for i, n := range names {
		all[i] = string(n)
	}
	return strings.Join(all, ", ")
}

type simdiskOptions struct {
	disk, profile, crash, socket, size string
	seed                               uint64
	lifeline, nonempty                 bool
	dirtyLimit                         int64
}

func runSimdisk(ctx context.Context, env command.Env, o simdiskOptions, args []string) error {
	kind, err := disk.ByName(o.disk)
	if err != nil {
		return err
	}
	policy, err := disk.ParsePolicy(o.crash)
	if err != nil {
		return err
	}
	profile, err := disk.ParseProfile(o.profile)
	if err != nil {
		return err
	}
	size, err := fuse.ParseSize(o.size)
	if err != nil {
		return fmt.Errorf("--size %s: %w", o.size, err)
	}
	if o.dirtyLimit < 1<<20 {
		return fmt.Errorf("--dirty-limit %d: want at least 1048576 bytes", o.dirtyLimit)
	}
	if o.socket == "" {
		o.socket = filepath.Clean(args[0]) + ".sock"
	}
	if err := usablePaths(o, args[0], args[1]); err != nil {
		return err
	}
	fuse.Tune()
	var lifeline chan struct{}
	if o.lifeline {
		lifeline = make(chan struct{})
		go func() {
			_, _ = io.Copy(io.Discard, env.Stdin)
			close(lifeline)
		}()
	}
	err = fuse.Run(ctx, fuse.Config{
		Backing: args[0], Mountpoint: args[1], Kind: kind, Policy: policy, Profile: profile, Seed: o.seed, DirtyLimit: o.dirtyLimit, Size: size,
		Log: slog.New(slog.NewTextHandler(env.Stderr, nil)),
	}, o.socket, lifeline, func() {
		if command.IsTerminal(env.Stderr) {
			fmt.Fprintf(env.Stderr, "%s is mounted on %s. Cut the power with: holdfast simdisk cut %s\n", kind.Name, args[1], o.socket)
		}
		fmt.Fprintln(env.Stdout, "ready")
	})
	return refused(err)
}

func usablePaths(o simdiskOptions, backing, mountpoint string) error {
	if err := usableMountpoint(mountpoint, o.nonempty); err != nil {
		return err
	}
	if err := command.CheckDir("backing directory", backing); err != nil {
		return err
	}
	return usableSocket(o.socket, backing)
}

// simdiskControlCmds are the commands that talk to a disk that is mounted.
func simdiskControlCmds(env command.Env) []*cobra.Command {
	var stayOff bool
	cut := simdiskControl(env, "cut", "Cut and restore the power", 0,
		func(ctx context.Context, c *control.Client, _ map[string]string) (any, string, error) {
			return cutAndOn(ctx, c, stayOff)
		})
	cut.Flags().BoolVar(&stayOff, "stay-off", false, "leave the power off until simdisk on")
	plain := func(use, short, done string, f func(*control.Client, context.Context) error) *cobra.Command {
		return simdiskControl(env, use, short, 0, func(ctx context.Context, c *control.Client, _ map[string]string) (any, string, error) {
			return map[string]any{"ok": true}, done, f(c, ctx)
		})
	}
	return []*cobra.Command{
		cut,
		simdiskControl(env, "on", "Restore the power after cut --stay-off", 0,
			func(ctx context.Context, c *control.Client, _ map[string]string) (any, string, error) {
				lost, err := c.On(ctx)
				return lost, "power is back; " + droppedText(lost), err
			}),
		plain("wipe", "Erase a powered-off disk", "the disk is empty", (*control.Client).Wipe),
		plain("sync", "Flush all data and metadata", "everything is durable", (*control.Client).Sync),
		plain("detach", "Unmount cleanly so that the disk can be attached elsewhere", "detached", (*control.Client).Detach),
		simdiskAttach(env),
		plain("stop", "Unmount cleanly and stop the disk process", "stopped", (*control.Client).Stop),
		simdiskControl(env, "stats", "Show I/O statistics", 0,
			func(ctx context.Context, c *control.Client, _ map[string]string) (any, string, error) {
				stats, err := c.Stats(ctx)
				return stats, statsText(stats), err
			}),
		simdiskControl(env, "set", "Change settings while the disk is mounted", 1,
			func(ctx context.Context, c *control.Client, values map[string]string) (any, string, error) {
				return map[string]any{"ok": true}, "set", c.Set(ctx, values)
			}),
	}
}

// simdiskAttach mounts a disk that is off at another place.
func simdiskAttach(env command.Env) *cobra.Command {
	var delay time.Duration
	cmd := &cobra.Command{
		Use: "attach CONTROL-SOCKET MOUNTPOINT", Short: "Mount a detached or powered-off disk at another path",
		Example: "  holdfast simdisk attach /tmp/backing.sock /tmp/mnt2 --delay 5s", Args: command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			mountpoint, err := filepath.Abs(args[1])
			if err != nil {
				return err
			}
			c, err := control.Dial(args[0])
			if err != nil {
				return command.InfraError(err)
			}
			lost, err := c.Attach(cmd.Context(), mountpoint, delay)
			if err != nil {
				return command.InfraError(err)
			}
			_, err = fmt.Fprintf(env.Stdout, "attached at %s; %s\n", mountpoint, droppedText(lost))
			return err
		},
	}
	cmd.Flags().DurationVar(&delay, "delay", 0, "simulated time to attach the disk")
	return cmd
}

// simdiskControl makes one control command; with minValues above 0 it takes
// KEY=VALUE arguments.
func simdiskControl(env command.Env, use, short string, minValues int,
	do func(context.Context, *control.Client, map[string]string) (any, string, error),
) *cobra.Command {
	var asJSON bool
	args, usage, example := command.WantArgs(1, 1), use+" CONTROL-SOCKET", "  holdfast simdisk "+use+" /tmp/backing.sock"
	if minValues > 0 {
		args, usage = command.WantArgs(1+minValues, -1), usage+" KEY=VALUE..."
		example += " flush_ms=5 crash=lying"
		short += ":\n" + strings.Join(fuse.Settings(), ", ")
	}
	cmd := &cobra.Command{
		Use: usage, Short: strings.SplitN(short, ":\n", 2)[0], Long: short + ".", Example: example, Args: args,
		RunE: func(cmd *cobra.Command, args []string) error {
			values := map[string]string{}
			for _, a := range args[1:] {
				k, v, ok := strings.Cut(a, "=")
				if !ok {
					return fmt.Errorf("%q: want KEY=VALUE", a)
				}
				values[k] = v
			}
			c, err := control.Dial(args[0])
			if err != nil {
				return command.InfraError(noDisk(args[0], err))
			}
			result, text, err := do(cmd.Context(), c, values)
			var refused *control.RefusedError
			if minValues > 0 && errors.As(err, &refused) {
				return err // a wrong setting is wrong usage
			}
			if err != nil {
				return command.InfraError(err)
			}
			if asJSON {
				return json.NewEncoder(env.Stdout).Encode(result)
			}
			_, err = fmt.Fprintln(env.Stdout, strings.TrimRight(text, "\n"))
			return err
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// noDisk says why nobody could be spoken to at path.
func noDisk(path string, err error) error {
	if errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOTDIR) {
		return fmt.Errorf("no simulated disk is listening at %s (is the disk mounted? the default socket is BACKING.sock)", path)
	}
	return fmt.Errorf("contact the simulated disk at %s: %w", path, err)
}

// CutResult is the JSON of simdisk cut.
type CutResult struct {
	CutMs float64 `json:"cut_ms"`
	OnMs  float64 `json:"on_ms,omitempty"`
	*control.Dropped
}

func cutAndOn(ctx context.Context, c *control.Client, stayOff bool) (any, string, error) {
	began := time.Now()
	if _, err := c.Cut(ctx); err != nil {
		return nil, "", err
	}
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	r := CutResult{CutMs: ms(time.Since(began))}
	if stayOff {
		return r, fmt.Sprintf("power cut after %.1f ms; the disk stays off", r.CutMs), nil
	}
	began = time.Now()
	lost, err := c.On(ctx)
	r.OnMs, r.Dropped = ms(time.Since(began)), &lost
	return r, fmt.Sprintf("power cut after %.1f ms, back after another %.1f ms; %s", r.CutMs, r.OnMs, droppedText(lost)), err
}

func droppedText(d control.Dropped) string {
	s := fmt.Sprintf("dropped %d bytes and %d operations that were not durable", d.Bytes, d.Operations)
	if d.Kept > 0 {
		s += fmt.Sprintf(", kept %d unflushed bytes at random", d.Kept)
	}
	return s
}

func statsText(stats map[string]float64) string {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(stats)) {
		fmt.Fprintf(&b, "%-22s %s\n", k, strings.TrimSuffix(fmt.Sprintf("%.3f", stats[k]), ".000"))
	}
	return b.String()
}
