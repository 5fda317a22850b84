package setupcmd

import (
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/provision/rotate"
)

func newCertRotateStepCmd(env command.Env) *cobra.Command {
	var agent localnode.Agent
	cmd := &cobra.Command{
		Use: rotate.StepCommand, Short: "Run one step of cert rotate on this member", Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var request, reply json.RawMessage
			if err := json.NewDecoder(env.Stdin).Decode(&request); err != nil {
				return fmt.Errorf("read the request: %w", err)
			}
			if err := agent.Call(cmd.Context(), env, http.MethodPost, api.PathRotate, request, &reply); err != nil {
				return err
			}
			_, err := env.Stdout.Write(reply)
			return err
		},
	}
	agent.Register(cmd)
	return cmd
}
