//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cli/statustext"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func newPagesCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "pages",
		Short:   "Find and repair damaged pages",
		Example: "  holdfast pages status\n  holdfast pages check",
	}
	cmd.AddCommand(newPagesStatusCmd(env), newPagesCheckCmd(env), localnode.WithStatusJSON(env, newPagesRepairCmd))
	return cmd
}

// pagesClient talks to the page checks through the local agent.
type pagesClient struct {
	localnode.Agent
	env command.Env
}

func (c *pagesClient) send(ctx context.Context, req pagecheck.Request) (out pagecheck.Response, err error) {
	if err = c.Call(ctx, c.env, http.MethodPost, pagecheck.Path, req, &out); err == nil && out.Error != "" {
		err = command.InfraError(fmt.Errorf("%s: %s", req.Node, out.Error))
	}
	return out, err
}

// print shows the members' results. It fails with command.ExitBroken if any is damaged.
func (c *pagesClient) print(s api.Status, asJSON bool) error {
	byNode := map[string]*api.PageStatus{}
	for _, m := range statustext.DataMembers(s) {
		byNode[m.Node] = m.Pages
	}
	if err := command.PrintJSONOrText(c.env.Stdout, asJSON, byNode, statustext.Pages(s, time.Now())); err != nil || !slices.ContainsFunc(s.Members, statustext.IsDamaged) {
		return err
	}
	return command.WithCode(command.ExitBroken, command.ErrSilent)
}

func newPagesStatusCmd(env command.Env) *cobra.Command {
	c := &pagesClient{env: env}
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "Show each member's last page check, and what to do about damage",
		Long:    "Show each member's last complete page check, the damage that is known, and the steps that remove it.\n\nExit code 3 means that a member is damaged.",
		Example: "  holdfast pages status",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := c.Status(cmd.Context(), c.env)
			if err != nil {
				return err
			}
			return c.print(s, asJSON)
		},
	}
	c.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func newPagesCheckCmd(env command.Env) *cobra.Command {
	c := &pagesClient{env: env}
	var asJSON bool
	var rate string
	cmd := &cobra.Command{
		Use:   "check [NODE]",
		Short: "Check every page now",
		Long: `Run a checkpoint, then read every page on NODE or on all members. Verify its checksum, and compare
it with the other members' copies. The check goes on if you interrupt the command.

Exit code 3 means that damage was found. Exit code 2 means that a member could not be checked.`,
		Example:           "  holdfast pages check\n  holdfast pages check b --rate 200MB",
		Args:              command.WantArgs(0, 1),
		ValidArgsFunction: localnode.CompleteNodes(env, &c.Agent),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := pagecheck.Request{Op: pagecheck.OpStart}
			var target cluster.Command
			var err error
			if rate != "" {
				if req.Rate, err = config.ParsePageRate(rate); err != nil {
					return fmt.Errorf("--rate: %w", err)
				}
			}
			before, err := resolveTarget(cmd.Context(), env, &c.Agent, &target, args)
			if err != nil {
				return err
			}
			awaited, notStarted := c.start(cmd.Context(), before, target.Node, req)
			after, unfinished := c.await(cmd.Context(), awaited)
			if cmd.Context().Err() != nil || !after.Known {
				return errors.Join(notStarted, unfinished)
			}
			err = c.print(after, asJSON)
			if err == nil && foundSince(before, after) {
				err = command.WithCode(command.ExitBroken, command.ErrSilent)
			}
			if incomplete := errors.Join(notStarted, unfinished); err == nil {
				err = command.InfraError(incomplete)
			} else if incomplete != nil {
				fmt.Fprintln(env.Stderr, "not checked:", incomplete)
			}
			return err
		},
	}
	c.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().StringVar(&rate, "rate", "", "`bytes` that each member reads per second, if above page_check.rate")
	return cmd
}

// start begins the checks, and returns the number that each member's count of checks must reach.
// The primary goes first, because standbys can write only what its checkpoint covers.
func (c *pagesClient) start(ctx context.Context, s api.Status, only cluster.NodeID, req pagecheck.Request) (awaited map[string]int, failed error) {
	awaited = map[string]int{}
	members := statustext.DataMembers(s)
	if i := slices.IndexFunc(members, func(m api.Member) bool { return m.Node == s.Primary }); i > 0 {
		members[0], members[i] = members[i], members[0]
	}
	for _, m := range members { // whatever fails here fails again below
		out, _ := c.send(ctx, pagecheck.Request{Op: pagecheck.OpCheckpoint, Node: cluster.NodeID(m.Node), After: req.After})
		req.After = max(req.After, out.After)
	}
	nodes := []cluster.NodeID{only}
	if only == "" {
		nodes = nil
		for _, m := range members {
			nodes = append(nodes, cluster.NodeID(m.Node))
		}
	}
	for _, req.Node = range nodes {
		if out, err := c.send(ctx, req); err != nil {
			failed = errors.Join(failed, err)
		} else {
			awaited[string(req.Node)] = out.Check
		}
	}
	return awaited, failed
}

// stalledAfter is how long `pages check` waits for a member that cannot go on.
const stalledAfter = 30 * time.Second

// await returns the status once every check is complete or has stalled.
func (c *pagesClient) await(ctx context.Context, awaited map[string]int) (s api.Status, failed error) {
	line := command.NewProgress(c.env.Stderr)
	defer line.Done()
	working := map[string]time.Time{}
	for node := range awaited {
		working[node] = time.Now()
	}
	for {
		var err error
		if s, err = c.Status(ctx, c.env); err != nil {
			return api.Status{}, err
		}
		var done, total int64
		for node, since := range working {
			i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == node })
			why := "its agent is unreachable"
			if i >= 0 && s.Members[i].Pages != nil {
				st := s.Members[i].Pages
				if st.Checks >= awaited[node] {
					delete(working, node)
					continue
				}
				why, done, total = st.Error, done+st.Done, total+st.Total
			}
			if why == "" {
				working[node] = time.Now()
			} else if time.Since(since) > stalledAfter {
				failed = errors.Join(failed, fmt.Errorf("%s: %s", node, why))
				delete(working, node)
			}
		}
		if len(working) == 0 {
			return s, failed
		}
		line.Live(fmt.Sprintf("checked %s of %s", units.Bytes(done), units.Bytes(total)))
		if !wait.Sleep(ctx, 250*time.Millisecond) {
			return s, ctx.Err()
		}
	}
}

// foundSince reports whether a member has found damage, even if a rebuild has removed it since.
func foundSince(before, after api.Status) bool {
	return slices.ContainsFunc(after.Members, func(now api.Member) bool {
		return slices.ContainsFunc(before.Members, func(was api.Member) bool {
			return was.Node == now.Node && was.Pages != nil && now.Pages != nil && now.Pages.Found > was.Pages.Found
		})
	})
}

func newPagesRepairCmd(env command.Env) *cobra.Command {
	c := &pagesClient{env: env}
	cmd := &cobra.Command{
		Use:   "repair NODE",
		Short: "Replace a fenced member's damaged pages with good copies",
		Long: `Replace each damaged page of NODE with the same version from another member. This works even if
every member is damaged, as long as it is in different pages. Fence NODE first, and unfence it
afterwards. The alarm ends once Postgres runs again and the pages are found sound.

Exit code 3 means that some pages have no good copy on a running member.`,
		Example:           "  holdfast pages repair b",
		Args:              command.WantArgs(1, 1),
		ValidArgsFunction: localnode.CompleteNodes(env, &c.Agent),
		RunE: func(cmd *cobra.Command, args []string) error {
			var target cluster.Command
			if _, err := resolveTarget(cmd.Context(), env, &c.Agent, &target, args); err != nil {
				return err
			}
			var sum pagecheck.Repair
			for more := true; more; more = sum.Next != (pagecheck.Cursor{}) {
				out, err := c.send(cmd.Context(), pagecheck.Request{Op: pagecheck.OpRepair, Node: target.Node, From: sum.Next})
				if err != nil {
					return err
				}
				if out.Repair.Rebuilding {
					fmt.Fprintf(env.Stdout, "%s is being rebuilt, which replaces its damaged pages. If you have fenced it, run `holdfast unfence %[1]s`.\n", target.Node)
					return nil
				}
				sum = pagecheck.Repair{Replaced: sum.Replaced + out.Repair.Replaced, Left: sum.Left + out.Repair.Left, Next: out.Repair.Next}
			}
			fmt.Fprintf(env.Stdout, "Pages replaced on %s: %d. Run `holdfast unfence %[1]s`.\n", target.Node, sum.Replaced)
			if sum.Left > 0 {
				return command.WithCode(command.ExitBroken, fmt.Errorf("pages without a good copy on a running member: %d; see %s", sum.Left, statustext.PagesManual))
			}
			return nil
		},
	}
	c.Register(cmd)
	return cmd
}
