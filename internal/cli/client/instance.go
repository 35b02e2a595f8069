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

// WarnOtherInstances tells the user which instance is being used if other instances are running too. It warns at most
// once.
func (o *Options) WarnOtherInstances(w io.Writer) {
	if others := o.otherRunningInstances(); len(others) > 0 && !o.warnedOtherInstances {
		fmt.Fprintf(w, "minato: using instance %s; choose another with --name (running: %s)\n", o.Name,
			strings.Join(others, ", "))
	}
	o.warnedOtherInstances = true
}

// otherRunningInstances returns the names of all running instances except the selected one.
func (o *Options) otherRunningInstances() (names []string) {
	for _, name := range instance.ListNames() {
		inst, err := instance.New(name, "")
		if name != o.Name && err == nil && IsRunning(inst) {
			names = append(names, name)
		}
	}
	return names
}

// Client returns a client for the instance's control socket.
func (o *Options) Client() (*controlsocket.Client, error) {
	inst, err := o.Instance()
	if err != nil {
		return nil, err
	}
	return controlsocket.NewClient(inst.ControlSocket()), nil
}

// addStartHint wraps c and its subcommands so that a "not running" error also says how to start the instance.
func (o *Options) addStartHint(c *cobra.Command) {
	if run := c.RunE; run != nil {
		c.RunE = func(c *cobra.Command, args []string) error {
			err := run(c, args)
			if errors.Is(err, controlsocket.ErrNotRunning) {
				err = fmt.Errorf("%w; start it with `sudo minato up%s`", err, o.NameFlag())
				// Only commands with --context can query another cluster.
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

// NameFlag returns " --name NAME" for use in suggested commands, or "" for the default instance.
func (o *Options) NameFlag() string {
	if o.Name == instance.DefaultName {
		return ""
	}
	return " --name " + o.Name
}

// printResponse sends a request to the running instance and copies the response to out. It returns a non-zero exit code
// as an ExitError.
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
	return err == nil || errors.Is(err, fs.ErrPermission) // a permission error means that another user owns the socket
}

// printContainerHint suggests running command through `kubectl minato` if the instance was started with --publish. Such
// an instance usually runs in a container, and its addresses may be unreachable from outside.
func (o *Options) printContainerHint(c *cobra.Command, command ...string) {
	inst, _ := o.Instance() // the caller has already checked this error
	if cfg, _, err := inst.LoadConfig(); err == nil && cfg.PublishPorts {
		fmt.Fprintf(c.ErrOrStderr(), "minato: outside a container, such an address may have no route; there, run "+
			"`kubectl minato %s`\n", strings.Join(command, " "))
	}
}
