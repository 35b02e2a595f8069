package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"minato/internal/cluster/nodes"
	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
)

// AwaitNetwork calls configure. If an existing instance finds no network, it retries until ctx is done. Meanwhile it
// holds the instance lock, so that `minato down` can stop the process, and tells control socket clients why it waits.
func AwaitNetwork(ctx context.Context, inst instance.Instance, uid int, out io.Writer,
	configure func() (instance.Config, error)) (instance.Config, error) {
	cfg, reason := configure()
	if _, exists, _ := inst.LoadConfig(); !exists || !errors.Is(reason, nodes.ErrNoNetwork) {
		return cfg, reason
	}
	if err := inst.MakeDirs(); err != nil {
		return cfg, err
	}

	unlock, err := inst.Lock()
	if err != nil {
		return cfg, reason // the instance is probably running already
	}
	defer unlock()

	text := fmt.Sprintf("minato waits for the network: %v", reason)
	fmt.Fprintln(out, text)
	socket, err := controlsocket.Listen(inst.ControlSocket(), uid)
	if err != nil {
		return cfg, err
	}

	server := &http.Server{
		ReadHeaderTimeout: time.Second,
		Handler: http.HandlerFunc(
			func(w http.ResponseWriter, _ *http.Request) { http.Error(w, text, http.StatusServiceUnavailable) }),
	}

	served := make(chan error, 1)
	go func() { served <- server.Serve(socket) }()
	defer func() {
		server.Close()
		<-served
	}()

	for errors.Is(reason, nodes.ErrNoNetwork) {
		select {
		case <-ctx.Done():
			return cfg, reason
		case <-time.After(time.Second):
		}
		cfg, reason = configure()
	}
	return cfg, reason
}
