//go:build linux

package localnode

import (
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// ChangeResult is what a command that changes the cluster prints with --json.
type ChangeResult struct {
	Message     string `json:"message"`
	*api.Status        // after the change; absent if this host's agent has stopped, as after it left
}

// lastMessage passes text on, and remembers the last piece.
type lastMessage struct {
	io.Writer
	text string
}

func (m *lastMessage) Write(p []byte) (int, error) {
	m.text = strings.TrimSpace(string(p))
	return m.Writer.Write(p)
}

// WithStatusJSON adds --json to a command that has the flag --config and ends with a message.
// Its text and its questions then go to standard error.
func WithStatusJSON(env command.Env, build func(command.Env) *cobra.Command) *cobra.Command {
	text, inner := &lastMessage{Writer: env.Stdout}, env
	inner.Stdout = text
	cmd := build(inner)
	asJSON := cmd.Flags().Bool("json", false, "print the result and the cluster's status as JSON")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *asJSON {
			text.Writer = env.Stderr
		}
		if err := run(cmd, args); err != nil || !*asJSON {
			return err
		}
		result := ChangeResult{Message: text.text, Status: &api.Status{}}
		agent := Agent{Config: cmd.Flag("config").Value.String()}
		if agent.Call(cmd.Context(), env, http.MethodGet, "/status", nil, result.Status) != nil {
			result.Status = nil
		}
		return command.PrintJSON(env.Stdout, result)
	}
	return cmd
}
