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
func (u *runner) startRuntime() (err error) {
	if err := container.DelegateCgroup(); err != nil {
		return err
	}

	u.setUpDaemon()
	if u.images, err = images.Open(u.inst.ImagesDir(), u.opt.Log); err != nil {
		return err
	}
	if err := u.images.EnsurePauseImage(); err != nil {
		return err
	}

	mirror, err := u.sockets.Listener("image mirror",
		func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		return fmt.Errorf("listen for the image mirror: %w", err)
	}

	key, err := u.inst.MirrorKey()
	if err != nil {
		return err
	}

	authorization := "Bearer " + hex.EncodeToString(key)
	u.runHTTP("image mirror", mirror, u.images.MirrorHandler(authorization))

	socket, err := u.sockets.Listener("cni", func() (net.Listener, error) { return listenRootOnly(u.inst.CNISocket()) })
	if err != nil {
		return err
	}

	u.runHTTP("pod attachment", socket,
		cni.Handler(attach.Attacher{
			Network:         u.network,
			APIAddr:         u.apiAddr(),
			HostIsNode:      u.cfg.HostIsNode,
			ServiceRanges:   u.cfg.ServiceCIDRs(),
			WaitForEnforcer: u.policies.waitUntilReady,
		}, u.opt.Log))

	runtimeCfg := u.containerdConfig()
	runtimeCfg.RegistryHostsDir = u.cfg.RegistryHostsDir
	runtimeCfg.MirrorURL = "http://" + mirror.Addr().String()
	runtimeCfg.MirrorAuth = authorization
	err = cni.Install(runtimeCfg.CNIBinDir(), runtimeCfg.CNIConfDir(), "minato-"+u.inst.Name, u.inst.CNISocket())
	if err != nil {
		return err
	}
	if u.containerd, err = containerd.Start(u.Context(), runtimeCfg); err != nil {
		return err
	}

	u.OnClose(u.containerd.Close)
	u.watchRegistries()
	return nil
}

func (u *runner) containerdConfig() containerd.Config {
	return containerd.Config{
		Dir:        u.inst.ContainerdDir(),
		RunDir:     u.inst.ContainerdRunDir(),
		PauseImage: images.PauseImage,
		CgroupRoot: u.inst.CgroupRoot(),
		Log:        u.opt.Log,
	}
}

// startRegistry starts the local image registry if --registry-port is set, and publishes its address for development
// tools.
func (u *runner) startRegistry(loader *unpack.Loader) error {
	api := u.api.Load()
	client, err := kube.NewClient(api.PrivilegedConfig())
	if err != nil {
		return err
	}

	host := ""
	if port := u.cfg.RegistryPort; port != 0 {
		host = fmt.Sprintf("localhost:%d", port)
		l, err := u.sockets.Listener("registry/"+host,
			func() (net.Listener, error) { return net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port)) })
		if err != nil {
			return fmt.Errorf("listen for the image registry; choose another --registry-port: %w", err)
		}
		u.runHTTP("image registry", l, &images.Registry{Store: u.images, Host: host, OnPush: loader.UnpackPushed})
	}

	u.Run("address of the image registry", func(ctx context.Context) error {
		if err := images.PublishRegistryHost(ctx, client, api.Informers().Core().V1().ConfigMaps(), host); err != nil {
			u.opt.Log.Warn("development tools do not find the image registry by themselves", "error", err)
		}
		<-ctx.Done()
		return nil
	})
	return nil
}

// runHTTP serves h on l until the instance stops, and then gives in-flight requests a short grace period.
func (u *runner) runHTTP(name string, l net.Listener, h http.Handler) {
	const grace = 2 * time.Second
	u.Run(name, func(ctx context.Context) error {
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
func (u *runner) startEvictor() (*kubelet.Evictor, error) {
	runtime, imageService, err := u.containerd.ConnectCRI(u.Context())
	if err != nil {
		return nil, err
	}

	collector := &imagegc.Collector{
		Runtime:    runtime,
		Images:     imageService,
		Log:        u.opt.Log,
		PinnedRefs: u.images.PinnedRefs,
		OnRemove:   u.images.Remove,
		StatDisk:   func() (imagegc.DiskStats, error) { return imagegc.StatDisk(u.inst.ContainerdDir()) },
	}

	u.Run("garbage of images", collector.Run)
	return kubelet.NewEvictor(u.inst.StateDir, collector, u.opt.Log)
}
