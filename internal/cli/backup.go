package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cluster/localpv"
	"minato/internal/run/backup"
	"minato/internal/run/container"
	"minato/internal/run/instance"
	"minato/internal/sys/atomicfile"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/plural"
)

func backupCommand(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "backup FILE",
		Short: "Save the cluster's state to a file",
		Long: "Works while the cluster runs and while it is stopped. The file contains all objects of the Kubernetes\n" +
			"API, the certificates and the settings of `minato up`, but no images and no volume data. Keep it\n" +
			"secret: whoever has it controls the cluster.",
		Example: "  minato backup before.minato",
		Args:    cobra.ExactArgs(1),
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, args []string) error {
			inst, err := o.Instance()
			if err != nil {
				return err
			}

			objects, header, err := writeBackup(c.Context(), inst, args[0])
			if err != nil {
				return err
			}

			fmt.Fprintf(c.OutOrStdout(), "saved %s of instance %s to %s\n", plural.Count(objects, "object"), inst.Name, args[0])
			if volumes := len(header.Volumes); volumes > 0 {
				fmt.Fprintf(c.OutOrStdout(),
					"the data of %s is not in the backup; to save it, stop the cluster and copy the directory %s\n",
					plural.Count(volumes, "persistent volume"), inst.VolumesDir())
			}
			return nil
		}),
	}
}

// writeBackup saves the cluster's state to file. It writes a temporary file first, and renames it only after verifying
// that it can be read back.
func writeBackup(ctx context.Context, inst instance.Instance, file string) (objects int, header backup.Header,
	err error) {
	// The random name avoids reusing a file of another user or of a concurrent backup.
	f, err := os.CreateTemp(filepath.Dir(file), filepath.Base(file)+".*.new")
	if err != nil {
		return 0, header, fmt.Errorf("create the backup: %w", err)
	}
	defer os.Remove(f.Name()) // a no-op after a successful rename
	defer f.Close()

	// A running instance has the store open, so ask it for the backup. Otherwise read the state from disk.
	_, err = controlsocket.NewClient(inst.ControlSocket()).Get(ctx, "/backup", nil, f)
	if errors.Is(err, controlsocket.ErrNotRunning) {
		err = backup.Write(ctx, inst, f)
	}
	if err != nil {
		return 0, header, err
	}

	if objects, header, err = verifyBackup(f.Name()); err != nil {
		return 0, header, fmt.Errorf("read the backup again: %w", err)
	}
	return objects, header, atomicfile.Commit(f, file)
}

// verifyBackup reads a whole backup to check that it is intact, and returns its object count and header.
func verifyBackup(file string) (objects int, header backup.Header, err error) {
	f, err := os.Open(file)
	if err != nil {
		return 0, header, err
	}
	defer f.Close()

	header, entries, err := backup.Read(f)
	if err != nil {
		return 0, header, err
	}

	for _, err := range entries {
		if err != nil {
			return 0, header, err
		}
		objects++
	}
	return objects, header, nil
}

func restoreCommand(o *options) *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "Create a cluster from a backup",
		Long: "Start the cluster with `minato up` afterwards. Its pods are created again. Persistent volumes that are\n" +
			"still in the state directory keep their data; all other volumes are empty. With another --name, the\n" +
			"backup becomes a second cluster with the same addresses, so only one of the two can run at a time.",
		Example: "  sudo minato restore before.minato\n  sudo minato restore before.minato --name copy",
		Args:    cobra.ExactArgs(1),
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, args []string) error {
			inst, err := o.Instance()
			if err != nil {
				return err
			}
			if err := checkCanManage(inst); err != nil {
				return err
			}

			f, err := os.Open(args[0])
			if err != nil {
				return fmt.Errorf("open the backup: %w", err)
			}
			defer f.Close()

			stopClosing := context.AfterFunc(c.Context(), func() { f.Close() }) // reading from a pipe could block forever
			defer stopClosing()

			header, err := backup.Restore(c.Context(), inst, f, force)
			if errors.Is(err, backup.ErrInvalid) {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			if err != nil {
				return err
			}

			startHint := "start it with `sudo minato up" + o.NameFlag() + "`"
			if container.InMinatoImage() {
				startHint = "start its container"
			}

			fmt.Fprintf(c.OutOrStdout(), "instance %s restored from a backup of %s, created at %s; %s\n", inst.Name, header.Name,
				header.CreatedAt.Format("2006-01-02 15:04:05 MST"), startHint)
			if len(header.EmptyVolumes) > 0 {
				fmt.Fprintf(c.OutOrStdout(),
					"these claims have empty volumes: %s; if you have their directories, copy them to %s\n",
					strings.Join(localpv.ClaimNames(header.EmptyVolumes), ", "), inst.VolumesDir())
			}
			return nil
		}),
	}

	c.Flags().BoolVar(&force, "force", false, "replace the existing state of the instance")
	return c
}
