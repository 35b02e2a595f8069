//go:build linux

package containerd

import (
	"context"
	"fmt"

	"github.com/containerd/containerd/api/services/images/v1"
)

// Untag removes one fully qualified reference from an image. It uses containerd's native API, because the CRI can only
// remove all references at once. The CRI reflects the change slightly later.
func (d *Daemon) Untag(ctx context.Context, ref string) error {
	ctx, conn, err := d.dialNativeAPI(ctx)
	if err != nil {
		return fmt.Errorf("connect to containerd: %w", err)
	}
	defer conn.Close()

	if _, err := images.NewImagesClient(conn).Delete(ctx, &images.DeleteImageRequest{Name: ref}); err != nil {
		return fmt.Errorf("remove the tag from containerd: %w", err)
	}
	return nil
}
