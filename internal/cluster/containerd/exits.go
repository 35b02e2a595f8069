//go:build linux

package containerd

import (
	"context"
	"fmt"

	eventtypes "github.com/containerd/containerd/api/events"
	"github.com/containerd/containerd/api/services/events/v1"
)

// WatchExits calls exited with the ID of each container or sandbox whose main process exits. It returns an error when
// ctx is canceled or the connection breaks. It uses containerd's native events, because the CRI has GetContainerEvents
// only since containerd 1.7. The CRI may report the exit slightly later.
func (d *Daemon) WatchExits(ctx context.Context, exited func(id string)) error {
	ctx, conn, err := d.dialNativeAPI(ctx)
	if err != nil {
		return fmt.Errorf("connect to containerd's events: %w", err)
	}
	defer conn.Close()

	stream, err := events.NewEventsClient(conn).Subscribe(ctx,
		&events.SubscribeRequest{Filters: []string{`topic=="/tasks/exit"`}})
	if err != nil {
		return fmt.Errorf("subscribe to containerd's events: %w", err)
	}

	for {
		envelope, err := stream.Recv()
		if err != nil {
			return fmt.Errorf("containerd's events: %w", err)
		}

		var exit eventtypes.TaskExit
		if err := envelope.GetEvent().UnmarshalTo(&exit); err != nil {
			return fmt.Errorf("containerd's events: %w", err)
		}
		if exit.ID == exit.ContainerID { // ignore processes started by exec
			exited(exit.ContainerID)
		}
	}
}
