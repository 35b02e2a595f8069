package cli

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cli/doctor"
	"minato/internal/run/instance"
	"minato/internal/run/teardown"
)

func downCommand(o *options) *cobra.Command {
	var grace time.Duration
	c := &cobra.Command{
		Use:     "down",
		Short:   "Stop the cluster and keep its state for the next start",
		Long:    "Stops all pods at once, with their preStop hooks and within their grace periods, and then the cluster.",
		Example: "  sudo minato down\n  sudo minato down --grace 5s",
		Args:    cobra.NoArgs,
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, _ []string) error {
			inst, err := o.Instance()
			if err != nil {
				return err
			}
			if err := checkCanManage(inst); err != nil {
				return err
			}
			if err := teardown.Down(c.Context(), inst, grace, c.ErrOrStderr()); err != nil {
				return err
			}

			fmt.Fprintln(c.ErrOrStderr(), stoppedMessage(inst))
			return nil
		}),
	}

	c.Flags().Var(client.SingleValue(&grace, "", parseGracePeriod), "grace",
		"maximum grace period for each pod, such as 5s; 0 also skips the hooks (default: each pod's own grace period)")
	return c
}

// stoppedMessage returns the last line of `minato down`.
func stoppedMessage(inst instance.Instance) string {
	if _, hasConfig, err := inst.LoadConfig(); err == nil && !hasConfig {
		return missingInstanceMessage(inst)
	}

	flags := nameFlag(inst)
	if inst.StateDir != instance.DefaultStateDir(inst.Name) { // a reboot forgets it
		flags += " --state-dir " + inst.StateDir
	}
	return fmt.Sprintf("instance %s stopped, and its state is kept; start it again with `sudo minato up%s`",
		inst.Name, flags)
}

func missingInstanceMessage(inst instance.Instance) string {
	return fmt.Sprintf("instance %s does not exist (no state in %s)", inst.Name, inst.StateDir)
}

// parseGracePeriod parses the --grace flag of `minato down`. An empty value means no limit.
func parseGracePeriod(text string) (time.Duration, error) {
	if text == "" {
		return teardown.UnlimitedGracePeriod, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return 0, errors.New("must be 0 or a duration such as 5s")
	}
	return d, nil
}

// parseShutdownGrace parses the --shutdown-grace flag of `minato up`. An empty value restores the default. The maximum
// is 25 minutes because systemd forces a shutdown after 30.
func parseShutdownGrace(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if text != "" && (err != nil || d < time.Second || d > 25*time.Minute) {
		return 0, errors.New("must be a duration from 1s to 25m, such as 90s")
	}
	return d, nil
}

func deleteCommand(o *options) *cobra.Command {
	var keepImages bool
	cmd := &cobra.Command{
		Use:   "delete",
		Short: "Stop the cluster and delete everything that belongs to it",
		Long: "This includes the data of persistent volumes. " +
			"The command first lists their claims, with the size of the data.",
		Example: "  sudo minato delete --name lab",
		Args:    cobra.NoArgs,
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, _ []string) error {
			inst, err := o.Instance()
			if err != nil {
				return err
			}
			if err := checkCanManage(inst); err != nil {
				return err
			}

			// Find out beforehand whether the instance exists. This only selects the final message.
			_, hasConfig, configErr := inst.LoadConfig()
			_, imagesErr := os.Stat(inst.ImagesDir())
			nothingToDelete := configErr == nil && !hasConfig && imagesErr != nil

			if err := teardown.Delete(c.Context(), inst, keepImages, c.ErrOrStderr()); err != nil {
				return err
			}

			// Warn if the nftables files that are loaded at boot still contain copies of minato's tables.
			savedTables, _ := doctor.CheckSavedNFTables(c.Context(), doctor.Host{}, doctor.Options{})
			if savedTables.Fix != "" {
				fmt.Fprintf(c.ErrOrStderr(), "warning: %s\n  %s\n", savedTables.Message, savedTables.Fix)
			}

			switch {
			case nothingToDelete:
				fmt.Fprintln(c.ErrOrStderr(), missingInstanceMessage(inst))
			case keepImages:
				fmt.Fprintf(c.ErrOrStderr(), "instance %s deleted; its images stay until `minato delete --name %[1]s "+
					"--state-dir %s`\n", inst.Name, inst.StateDir)
			default:
				fmt.Fprintf(c.ErrOrStderr(), "instance %s deleted\n", inst.Name)
			}
			return nil
		}),
	}

	cmd.Flags().BoolVar(&keepImages, "keep-images", false,
		"keep the pulled and loaded images for the next cluster with this state directory")
	return cmd
}
