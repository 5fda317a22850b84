package measurecmd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/advise"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

type adviseFlags struct {
	engine                       string
	given                        advise.Needs          // the flags without a default
	overrides                    []func(*advise.Needs) // those whose default depends on the engine
	from                         []string
	prices                       string
	printPrices, asJSON, verbose bool
	write                        adviseWriteFlags
}

func newAdviseCmd(env command.Env, clusterInit func(command.Env) *cobra.Command) *cobra.Command {
	o := adviseFlags{write: adviseWriteFlags{clusterInit: clusterInit}}
	cmd := &cobra.Command{
		Use:   "advise",
		Short: "Recommend a database setup for your needs and measurements",
		Long: `Recommend the simplest setup that meets your needs, and compare all setups by commit latency, data
loss, downtime and price. Without --from, the figures are published or predicted ones.
If no setup meets the needs, the command names the nearest and exits with 4.`,
		Example: `  holdfast advise --max-downtime 1h --size 20GB --growth 2GB
  holdfast advise --kubernetes --from disks.json --from network.json --write setup/
  holdfast advise --engine sqlite --max-loss 0 --without holdfast`,
		RunE: func(*cobra.Command, []string) error { return o.run(env) },
	}
	o.registerNeeds(cmd)
	f := cmd.Flags()
	f.StringArrayVar(&o.from, "from", nil, "use a run folder, or the JSON `FILE` of holdfast measure; local=FILE or volume=FILE says which disk it is; repeatable")
	f.StringVar(&o.prices, "prices", "", "price list `FILE` (default: Hetzner Cloud)")
	f.BoolVar(&o.printPrices, "print-prices", false, "print the built-in price list, to edit for --prices")
	f.BoolVar(&o.asJSON, "json", false, "print JSON")
	f.BoolVarP(&o.verbose, "verbose", "v", false, "also print the setups that do not apply, every reason, and the basis of each figure")
	o.write.register(cmd)
	f.SortFlags = false
	return cmd
}

func (o *adviseFlags) registerNeeds(cmd *cobra.Command) {
	f := cmd.Flags()
	override := func(name, usage string, parse func(string) (float64, error), set func(*advise.Needs, float64)) {
		f.Func(name, usage, func(text string) (err error) {
			var value float64
			if text != "0" {
				value, err = parse(text)
			}
			o.overrides = append(o.overrides, func(n *advise.Needs) { set(n, value) })
			return err
		})
	}
	ms := func(text string) (float64, error) {
		d, err := config.ParseDuration(text)
		return timemath.Millis(d), err
	}
	gb := func(text string) (float64, error) {
		bytes, err := config.ParseBytes(strings.TrimSuffix(text, "/month"))
		return float64(bytes) / (1 << 30), err
	}
	f.StringVar(&o.engine, "engine", string(advise.Postgres), "postgres or sqlite")
	f.BoolVar(&o.given.Kubernetes, "kubernetes", false, "the database runs on Kubernetes")
	override("max-loss", "`TIME` span of commits that a failed host may lose (default 0; SQLite 1s)", ms, func(n *advise.Needs, v float64) { n.MaxLossMs = &v })
	override("max-site-loss", "the same `TIME` when every host is lost", ms, func(n *advise.Needs, v float64) { n.MaxSiteLossMs = &v })
	override("max-downtime", "`TIME` without writes after a host fails (default 2min; SQLite without Kubernetes 1h)", ms, func(n *advise.Needs, v float64) { n.MaxDowntimeMs = &v })
	override("max-commit", "`TIME` for one small transaction", ms, func(n *advise.Needs, v float64) { n.MaxCommitMs = &v })
	override("response-time", "`TIME` until a person starts a manual recovery (default 15min)", ms, func(n *advise.Needs, v float64) { n.ResponseMs = v })
	override("size", "`SIZE` of the data (default 10GB; SQLite 1GB)", gb, func(n *advise.Needs, v float64) { n.SizeGB = v })
	override("growth", "`SIZE` by which it grows each month", gb, func(n *advise.Needs, v float64) { n.GrowthGB = v })
	f.BoolVar(&o.given.OnlineMaintenance, "online-maintenance", false, "reboots and minor upgrades may pause writes for seconds at most")
	f.BoolVar(&o.given.AppCanChange, "app-can-change", false, "the application can call POST /sync, or be rewritten for another API")
	f.BoolVar(&o.given.HasDRBD, "has-drbd", false, "Piraeus (DRBD) already runs in the cluster")
	f.UintVar(&o.given.Databases, "databases", 0, "how many separate databases you will run; up to 3 favours DRBD")
	f.StringSliceVar(&o.given.Without, "without", nil, "exclude setups or software by `NAME`, such as holdfast or drbd")
}

func (o *adviseFlags) needs() (advise.Needs, error) {
	n := o.given
	switch strings.ToLower(o.engine) {
	case "postgres", "postgresql":
		n.Engine = advise.Postgres
	case "sqlite":
		n.Engine = advise.SQLite
	default:
		return n, fmt.Errorf("unknown engine %q; use postgres or sqlite", o.engine)
	}
	for i, name := range n.Without {
		n.Without[i] = strings.ToLower(strings.TrimSpace(name))
		if !slices.Contains(advise.Excludable(), n.Without[i]) {
			return n, fmt.Errorf("--without %q: use one of %s", name, strings.Join(advise.Excludable(), ", "))
		}
	}
	n = n.WithDefaults()
	for _, override := range o.overrides {
		override(&n)
	}
	return n, nil
}

func (o *adviseFlags) run(env command.Env) error {
	if o.printPrices {
		_, err := io.WriteString(env.Stdout, advise.DefaultPrices)
		return command.InfraError(err)
	}
	needs, err := o.needs()
	if err != nil {
		return err
	}
	prices, err := readPrices(o.prices)
	if err != nil {
		return err
	}
	var inputs advise.Inputs
	for _, from := range o.from {
		if err := addMeasurement(&inputs, from); err != nil {
			return fmt.Errorf("--from %s: %w", from, err)
		}
	}
	if o.write.dir == "" && o.write.setup != "" {
		return errors.New("--setup chooses what --write writes; add --write DIR")
	}
	advice := advise.Advise(needs, &inputs, prices)
	written, err := o.write.run(advice)
	if err != nil {
		return err
	}
	if err := command.PrintJSONOrText(env.Stdout, o.asJSON, advice, advice.Text(o.verbose)+written); err != nil || advice.Recommended != "" {
		return err
	}
	return command.WithCode(command.ExitRefused, command.ErrSilent)
}

func readPrices(file string) (*config.Prices, error) {
	if file == "" {
		return config.ParsePrices("built-in prices", []byte(advise.DefaultPrices))
	}
	data, err := config.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("--prices: %w", err)
	}
	return config.ParsePrices(file, data)
}

func addMeasurement(inputs *advise.Inputs, from string) error {
	var disk advise.Disk
	if kind, file, ok := strings.Cut(from, "="); ok && slices.Contains([]advise.Disk{advise.Local, advise.Volume}, advise.Disk(kind)) {
		disk, from = advise.Disk(kind), file
	}
	f, err := os.Open(result.File(from))
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := audit.ReadText(f)
	if err != nil {
		return err
	}
	return inputs.AddJSON(from, data, disk)
}
