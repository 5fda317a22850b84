package cli

import (
	"runtime"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/lab/catalog"
	"github.com/holdfast-db/holdfast/internal/lab/driver"
	sqlitedriver "github.com/holdfast-db/holdfast/internal/lab/driver/sqlite"
)

// newLabDriverCmd is the load client that the lab starts on a host. Its
// configuration holds secrets, so it is read from standard input alone.
func newLabDriverCmd(env Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab-driver",
		Short: "Write rows and report each attempt to a collector (started by the lab)",
		Long: "Read a JSON configuration from standard input, write rows until stopped by the collector,\n" +
			"and report each write and its outcome. See docs/reference/formats.md for the configuration.",
		Example: "  holdfast lab-driver < driver.json",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := driver.ReadConfig(env.Stdin, catalog.Engines()...)
			if err != nil {
				return withCode(exitUsage, err)
			}
			// It waits and hardly computes: with a second processor every answer wakes
			// another thread, which costs more than handling the answer does.
			runtime.GOMAXPROCS(1)
			return infraError(driver.Run(cmd.Context(), cfg, catalog.Engines()...))
		},
	}
	cmd.AddCommand(&cobra.Command{
		Use:     "sqlite",
		Short:   "Create, check or read the lab's SQLite database (started by the lab)",
		Example: "  holdfast lab-driver sqlite < request.json",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return infraError(sqlitedriver.Serve(cmd.Context(), env.Stdin, env.Stdout))
		},
	}, &cobra.Command{
		Use:     "serve SOCKET",
		Short:   "Run the lab's drivers as the application of a setup (started by that setup)",
		Example: "  holdfast lab-driver serve /run/driver.sock",
		Hidden:  true,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			runtime.GOMAXPROCS(1) // as above
			return infraError(driver.Serve(cmd.Context(), args[0], catalog.Engines()...))
		},
	})
	return cmd
}
