package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cluster/kubeconfig"
	"minato/internal/sys/controlsocket"
)

func kubeconfigCommand(o *options) *cobra.Command {
	var port uint16
	c := &cobra.Command{
		Use:   "kubeconfig",
		Short: "Print the administrator's kubeconfig",
		Long: "The kubeconfig reaches the API at 127.0.0.1. So it works on this machine, and on the host of a\n" +
			"container that publishes the API's port. It contains a key with full cluster-admin permissions.",
		Example: "  minato kubeconfig > minato.yaml\n  minato kubeconfig --port 16443 > minato.yaml",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			inst, err := o.Instance()
			if err != nil {
				return err
			}

			cfg, _, err := inst.LoadConfig()
			if err != nil {
				return err
			}

			server := fmt.Sprintf("https://127.0.0.1:%d", cmp.Or(port, cfg.APIPort))
			data, err := kubeconfig.Export(inst.KubeconfigPath(), inst.KubeContext(), server)
			switch {
			case errors.Is(err, fs.ErrNotExist) && client.IsRunning(inst):
				return errors.New("the cluster is still starting; try again in a moment")
			case errors.Is(err, fs.ErrNotExist):
				return controlsocket.ErrNotRunning
			case err != nil:
				return err
			}

			_, err = c.OutOrStdout().Write(data)
			return err
		},
	}

	c.Flags().Var(client.NumberValue(&port, 0, math.MaxUint16), "port",
		"port of the API on the container's host (default: the API's own port)")
	return c
}
