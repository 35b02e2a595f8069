package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
)

// Instance returns the instance that --name and --state-dir select.
func (o *Options) Instance() (instance.Instance, error) {
	inst, err := instance.New(o.Name, o.StateDir)
	if err != nil {
		return inst, UsageError(err)
	}
	if !o.NameGiven() {
		o.WarnOtherInstances(os.Stderr)
	}
	return inst, nil
}

// WarnOtherInstances prints, once, which instance a command without --name uses if other instances run too.
func (o *Options) WarnOtherInstances(w io.Writer) {
	if others := o.otherRunningInstances(); len(others) > 0 && !o.warnedAboutOthers {
		fmt.Fprintf(w, "minato: using instance %s; choose another with --name (running: %s)\n", o.Name,
			strings.Join(others, ", "))
	}
	o.warnedAboutOthers = true
}

// otherRunningInstances lists the other running instances.
func (o *Options) otherRunningInstances() (names []string) {
	for _, name := range instance.ListNames() {
		if i, err := instance.New(name, ""); name != o.Name && err == nil && IsRunning(i) {
			names = append(names, name)
		}
	}
	return names
}

// Client returns a client of the running instance.
func (o *Options) Client() (*controlsocket.Client, error) {
	inst, err := o.Instance()
	if err != nil {
		return nil, err
	}
	return controlsocket.NewClient(inst.ControlSocket()), nil
}

// addStartHint makes c and its subcommands say how to start an instance that is not running.
func (o *Options) addStartHint(c *cobra.Command) {
	if run := c.RunE; run != nil {
		c.RunE = func(c *cobra.Command, args []string) error {
			err := run(c, args)
			if errors.Is(err, controlsocket.ErrNotRunning) {
				err = fmt.Errorf("%w; start it with `sudo minato up%s`", err, o.NameFlag())
				if c.Flags().Lookup("context") != nil {
					err = fmt.Errorf("%w, or ask a cluster with --kubeconfig", err)
				}
			}
			return err
		}
	}

	for _, sub := range c.Commands() {
		o.addStartHint(sub)
	}
}

// NameFlag returns the --name flag that selects the instance, or nothing for the default instance.
func (o *Options) NameFlag() string {
	if o.Name == instance.DefaultName {
		return ""
	}
	return " --name " + o.Name
}

// printResponse prints the answer of the running instance, and returns its exit code as an error.
func (o *Options) printResponse(ctx context.Context, path string, q url.Values, out io.Writer) error {
	c, err := o.Client()
	if err != nil {
		return err
	}
	return copyResponse(ctx, c, path, q, out)
}

func copyResponse(ctx context.Context, c *controlsocket.Client, path string, q url.Values, out io.Writer) error {
	exitCode, err := c.Get(ctx, path, q, out)
	if err != nil {
		return err
	}
	if exitCode != 0 {
		return &ExitError{Code: exitCode}
	}
	return nil
}

// IsRunning reports whether a process serves the instance's control socket.
func IsRunning(inst instance.Instance) bool {
	c, err := net.Dial("unix", inst.ControlSocket())
	if err == nil {
		c.Close()
	}
	return err == nil || errors.Is(err, fs.ErrPermission) // the socket is another user's
}

// printContainerHint names the command that works outside a container, where the addresses of an instance lead nowhere.
func (o *Options) printContainerHint(c *cobra.Command, command ...string) {
	inst, _ := o.Instance() // the caller has asked it already
	if cfg, _, err := inst.LoadConfig(); err == nil && cfg.Publish {
		fmt.Fprintf(c.ErrOrStderr(), "minato: outside a container, such an address may have no route; there, run "+
			"`kubectl minato %s`\n", strings.Join(command, " "))
	}
}
