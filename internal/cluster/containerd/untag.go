//go:build linux

package containerd

import (
	"context"
	"fmt"

	"github.com/containerd/containerd/api/services/images/v1"
)

// Untag removes one full name of an image. The CRI can only remove all names at once, and notices this a moment later.
func (d *Daemon) Untag(ctx context.Context, ref string) error {
	ctx, conn, err := d.dialAPI(ctx)
	if err != nil {
		return fmt.Errorf("connect to containerd: %w", err)
	}
	defer conn.Close()
	if _, err := images.NewImagesClient(conn).Delete(ctx, &images.DeleteImageRequest{Name: ref}); err != nil {
		return fmt.Errorf("remove the tag from containerd: %w", err)
	}
	return nil
}
