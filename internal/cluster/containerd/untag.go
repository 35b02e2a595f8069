//go:build linux

package containerd

import (
	"context"
	"fmt"

	"github.com/containerd/containerd/api/services/images/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// Untag removes one full name of an image. The CRI can only remove all names at once, and notices this a moment later.
func (d *Daemon) Untag(ctx context.Context, ref string) error {
	conn, err := grpc.NewClient("unix://"+d.files.socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return fmt.Errorf("connect to containerd: %w", err)
	}
	defer conn.Close()
	ctx = metadata.AppendToOutgoingContext(ctx, "containerd-namespace", "k8s.io")
	if _, err := images.NewImagesClient(conn).Delete(ctx, &images.DeleteImageRequest{Name: ref}); err != nil {
		return fmt.Errorf("remove the tag from containerd: %w", err)
	}
	return nil
}
