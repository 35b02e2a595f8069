package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cluster/images"
	"minato/internal/sys/controlsocket"
)

func imageCommand(o *options) *cobra.Command {
	c := &cobra.Command{Use: "image", Short: "Load, list and remove container images"}
	c.AddCommand(
		&cobra.Command{
			Use:   "load NAME|FILE.tar...",
			Short: "Load images from Docker or Podman by name, or from archives made by `docker save` (- reads standard input)",
			Long: "If no file has the given name, the image comes from Docker on this machine, or from\n" +
				"Podman if there is no Docker.\n" +
				"An OCI layout works too, as a tar file or as a directory. Archives may be compressed\n" +
				"with gzip, zstd, xz or bzip2.",
			Example: "  minato image load myapp:dev\n  minato image load myapp.tar",
			Args:    cobra.MinimumNArgs(1),
			RunE: func(c *cobra.Command, args []string) error {
				for _, file := range args {
					if err := o.loadImage(c, file); err != nil {
						return err
					}
				}
				return nil
			},
		},
		o.listImagesCommand(),
		o.removeImagesCommand(),
	)
	return c
}

func (o *options) listImagesCommand() *cobra.Command {
	var output string
	c := &cobra.Command{
		Use:     "list",
		Short:   "List loaded images",
		Example: "  minato image list\n  minato image list -o json",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			socket, err := o.Client()
			if err != nil {
				return err
			}

			names, err := socket.Images(c.Context())
			if err != nil {
				return err
			}
			if output == controlsocket.OutputJSON {
				return json.NewEncoder(c.OutOrStdout()).Encode(names)
			}

			for _, name := range names {
				fmt.Fprintln(c.OutOrStdout(), name)
			}
			return nil
		},
	}

	client.AddOutputFlag(c, &output, controlsocket.OutputText, controlsocket.OutputJSON)
	return c
}

func (o *options) removeImagesCommand() *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:     "remove NAME...",
		Aliases: []string{"rm"},
		Short:   "Remove loaded or pulled images, and free their disk space",
		Long: "NAME is written as in a pod, or is the ID of an image. An image with several tags stays until the last\n" +
			"one is removed. An image that a pod uses is only removed with --force.",
		Example:           "  minato image remove myapp:dev nginx",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: o.completeImageNames,
		RunE: func(c *cobra.Command, args []string) error {
			socket, err := o.Client()
			if err != nil {
				return err
			}

			var errs []error
			for _, name := range args {
				removed, err := socket.RemoveImage(c.Context(), name, force)
				if errors.Is(err, controlsocket.ErrNotRunning) {
					return err
				}
				if err != nil {
					errs = append(errs, fmt.Errorf("remove %s: %w", name, err))
				}
				for _, ref := range removed {
					fmt.Fprintln(c.OutOrStdout(), "removed", ref)
				}
			}
			return errors.Join(errs...)
		},
	}

	c.Flags().BoolVarP(&force, "force", "f", false,
		"also remove an image that pods use, or all tags of an ID; running containers continue")
	return c
}

// completeImageNames completes the names of loaded images. It omits the docker.io prefix unless the user has started to
// type it.
func (o *options) completeImageNames(
	c *cobra.Command, _ []string, word string,
) (names []string, _ cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(c.Context(), client.CompletionTimeout)
	defer cancel()

	socket, err := o.Client()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	loaded, _ := socket.Images(ctx)
	for _, name := range loaded {
		if !strings.HasPrefix(word, "docker.") {
			name = strings.TrimPrefix(name, "docker.io/library/")
			name = strings.TrimPrefix(name, "docker.io/")
		}
		if name != images.PauseImage {
			names = append(names, name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// loadImage loads images into the instance. source is "-" for standard input, or any source that openImage accepts.
func (o *options) loadImage(c *cobra.Command, source string) error {
	socket, err := o.Client()
	if err != nil {
		return err
	}

	r := c.InOrStdin()
	if source != "-" {
		archive, err := openImage(c.Context(), source)
		if err != nil {
			return fmt.Errorf("load %s: %w", source, err)
		}
		defer archive.Close()
		r = archive
	}

	names, err := socket.LoadImages(c.Context(), r)
	// If producing the archive failed, report that cause without the upload errors that wrap it.
	var sourceErr imageSourceError
	if errors.As(err, &sourceErr) {
		err = sourceErr
	}
	if err != nil {
		return fmt.Errorf("load %s: %w", source, err)
	}

	for _, name := range names {
		fmt.Fprintln(c.OutOrStdout(), "loaded", name)
	}
	return nil
}

// openImage returns source as an image archive. source is an archive file, a directory with an OCI layout, or the name
// of an image in Docker or Podman.
func openImage(ctx context.Context, source string) (io.ReadCloser, error) {
	// fileProblem says why source cannot be read as a file. It becomes part of the error if no image has that name either.
	fileProblem := "there is no such file"
	info, err := os.Stat(source)
	switch {
	case errors.Is(err, fs.ErrPermission):
		fileProblem = err.Error()
	case err != nil:
		// Not a file; it may be an image name.
	case !info.IsDir():
		return os.Open(source)
	case images.IsOCILayout(source):
		return pipeArchive(func(w io.Writer) error { return images.ArchiveOCILayout(w, source) }), nil
	case !strings.Contains(source, ":"):
		// The directory contains no image. This message is skipped for a name like myapp:dev, which likely means an image.
		fileProblem = "the directory is not an OCI layout (no index.json and blobs)"
	}

	if strings.HasPrefix(source, "/") || strings.HasPrefix(source, ".") || strings.HasSuffix(source, "/") {
		return nil, errors.New(fileProblem) // a path cannot be an image name
	}

	engine, err := exec.LookPath("docker")
	if err != nil {
		engine, err = exec.LookPath("podman")
	}
	if err != nil {
		return nil, errors.New(fileProblem + ", and neither Docker nor Podman is installed")
	}

	return pipeArchive(func(w io.Writer) error {
		var stderr bytes.Buffer
		save := exec.CommandContext(ctx, engine, "save", "--", source)
		save.Stdout = w
		save.Stderr = &stderr
		if err := save.Run(); err != nil {
			return fmt.Errorf("%s, and `%s save` failed: %s", fileProblem, filepath.Base(engine),
				cmp.Or(strings.TrimSpace(stderr.String()), err.Error()))
		}
		return nil
	}), nil
}

// imageSourceError is a failure to produce an archive, as opposed to a failure of the instance that loads it.
type imageSourceError string

func (e imageSourceError) Error() string { return string(e) }

// pipeArchive runs write in a goroutine and returns a reader for its output. If write fails, Read returns an
// imageSourceError.
func pipeArchive(write func(io.Writer) error) io.ReadCloser {
	r, w := io.Pipe()
	go func() {
		err := write(w)
		if err != nil {
			err = imageSourceError(err.Error())
		}
		w.CloseWithError(err)
	}()
	return r
}
