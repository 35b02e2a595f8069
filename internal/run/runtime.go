package run

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"minato/internal/cluster/cni"
	"minato/internal/cluster/containerd"
	"minato/internal/cluster/images"
	"minato/internal/cluster/images/imagegc"
	"minato/internal/cluster/images/unpack"
	"minato/internal/cluster/kubelet"
	"minato/internal/run/attach"
	"minato/internal/run/container"
	"minato/internal/source/kube"
	"minato/internal/sys/graceful"
)

// startRuntime starts the container runtime: the mirror for loaded images, the CNI plugin's socket, and containerd.
func (r *runner) startRuntime() (err error) {
	if err := container.DelegateCgroup(); err != nil {
		return err
	}

	r.setUpOOMScoreAndSystemd()
	if r.imageStore, err = images.Open(r.inst.ImagesDir(), r.opt.Log); err != nil {
		return err
	}
	if err := r.imageStore.EnsurePauseImage(); err != nil {
		return err
	}

	// containerd pulls the loaded images from a mirror on loopback. Any local user can connect, so it requires a key.
	mirror, err := r.sockets.Listener("image mirror",
		func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		return fmt.Errorf("listen for the image mirror: %w", err)
	}

	key, err := r.inst.ImageMirrorKey()
	if err != nil {
		return err
	}

	authorization := "Bearer " + hex.EncodeToString(key)
	r.runHTTP("image mirror", mirror, r.imageStore.MirrorHandler(authorization))

	// The CNI plugin passes its requests to this process over a Unix socket.
	socket, err := r.sockets.Listener("cni", func() (net.Listener, error) { return listenRootOnly(r.inst.CNISocket()) })
	if err != nil {
		return err
	}

	r.runHTTP("pod attachment", socket,
		cni.Handler(attach.Attacher{
			Network:         r.network,
			APIAddr:         r.apiAddr(),
			HostIsNode:      r.cfg.HostIsNode,
			ServiceRanges:   r.cfg.ServiceCIDRs(),
			WaitForEnforcer: r.policyEnforcer.waitUntilReady,
		}, r.opt.Log))

	runtimeCfg := r.containerdConfig()
	runtimeCfg.RegistryHostsDir = r.cfg.RegistryHostsDir
	runtimeCfg.MirrorURL = "http://" + mirror.Addr().String()
	runtimeCfg.MirrorAuth = authorization
	err = cni.Install(runtimeCfg.CNIBinDir(), runtimeCfg.CNIConfDir(), "minato-"+r.inst.Name, r.inst.CNISocket())
	if err != nil {
		return err
	}
	if r.containerd, err = containerd.Start(r.Context(), runtimeCfg); err != nil {
		return err
	}

	r.OnClose(r.containerd.Close)
	r.watchRegistrySettings()
	return nil
}

func (r *runner) containerdConfig() containerd.Config {
	return containerd.Config{
		Dir:        r.inst.ContainerdDir(),
		RunDir:     r.inst.ContainerdRunDir(),
		PauseImage: images.PauseImage,
		CgroupRoot: r.inst.CgroupRoot(),
		Log:        r.opt.Log,
	}
}

// startRegistry starts the local image registry if --registry-port is set, and publishes its address for development
// tools.
func (r *runner) startRegistry(loader *unpack.Loader) error {
	api := r.api.Load()
	client, err := kube.NewClient(api.PrivilegedConfig())
	if err != nil {
		return err
	}

	host := "" // stays empty without a registry
	if port := r.cfg.RegistryPort; port != 0 {
		host = fmt.Sprintf("localhost:%d", port)
		l, err := r.sockets.Listener("registry/"+host,
			func() (net.Listener, error) { return net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port)) })
		if err != nil {
			return fmt.Errorf("listen for the image registry; choose another --registry-port: %w", err)
		}
		r.runHTTP("image registry", l, &images.Registry{Store: r.imageStore, Host: host, OnPush: loader.UnpackPushed})
	}

	r.Run("address of the image registry", func(ctx context.Context) error {
		if err := images.PublishRegistryHost(ctx, client, api.Informers().Core().V1().ConfigMaps(), host); err != nil {
			r.opt.Log.Warn("development tools do not find the image registry by themselves", "error", err)
		}
		// Keep running, because a component that returns early stops the instance.
		<-ctx.Done()
		return nil
	})
	return nil
}

// runHTTP serves h on l until the instance stops, and then gives in-flight requests a short grace period.
func (r *runner) runHTTP(name string, l net.Listener, h http.Handler) {
	const grace = 2 * time.Second
	r.Run(name, func(ctx context.Context) error {
		return graceful.ServeUntilDone(ctx, &http.Server{Handler: h}, l, grace)
	})
}

// listenRootOnly opens a unix socket that only root can use.
func listenRootOnly(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove the old socket: %w", err)
	}

	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open the socket: %w", err)
	}

	if err := os.Chmod(path, 0o600); err != nil {
		l.Close()
		return nil, fmt.Errorf("restrict the socket to root: %w", err)
	}
	return l, nil
}

// startEvictor starts image garbage collection and returns the evictor that handles disk pressure. Unused images are
// removed before pods are evicted. Images loaded by the user are kept, and so is the pause image.
func (r *runner) startEvictor() (*kubelet.Evictor, error) {
	runtime, imageService, err := r.containerd.ConnectCRI(r.Context())
	if err != nil {
		return nil, err
	}

	collector := &imagegc.Collector{
		Runtime:    runtime,
		Images:     imageService,
		Log:        r.opt.Log,
		PinnedRefs: r.imageStore.PinnedRefs,
		OnRemove:   r.imageStore.Remove,
		StatDisk:   func() (imagegc.DiskStats, error) { return imagegc.StatDisk(r.inst.ContainerdDir()) },
	}

	r.Run("garbage of images", collector.Run)
	return kubelet.NewEvictor(r.inst.StateDir, collector, r.opt.Log)
}
