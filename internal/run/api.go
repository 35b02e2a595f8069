package run

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"

	"minato/internal/cluster/apiserver"
	"minato/internal/cluster/gatewayapi"
	"minato/internal/cluster/gatewayapi/bundle"
	"minato/internal/cluster/kubeconfig"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/busy"
	"minato/internal/sys/netns"
)

// startAPI starts the Kubernetes API server on loopback and on the node network, and waits until it is ready. If the
// Gateway API is enabled, it then watches the GatewayClass CRD.
func (r *runner) startAPI() error {
	nodeListener, err := r.listenAPI(r.apiAddr().Addr().String())
	if err != nil {
		return fmt.Errorf("%w; choose a free --api-port", err)
	}

	warn := func(text string) { r.Printf("  warning: %s", text) }
	gateways := gatewayapi.Installer{Bundle: bundle.Embedded(), Disabled: r.cfg.NoGatewayAPI, Notify: warn}
	api, err := apiserver.Start(r.Context(), apiserver.Config{
		Dir:                  r.inst.StateDir,
		Listeners:            append([]net.Listener{r.apiLoopbackListener, nodeListener}, r.publishedPorts.APIListeners...),
		AdvertiseAddr:        r.apiAddr(),
		ServiceCIDRs:         r.cfg.ServiceCIDRs(),
		DNSAddrs:             r.cfg.DNSAddrs(),
		ClusterDomain:        r.cfg.ClusterDomain,
		MachineAddrs:         r.machineAddrs,
		NodePortRange:        apiserver.PortRange{First: 30000, Last: 32767},
		Dial:                 r.dialForAPIServer,
		Log:                  r.opt.Log,
		CertificateLifetime:  r.cfg.CertificateLifetime,
		EventTTL:             r.cfg.EventTTL,
		Notify:               warn,
		Seed:                 gateways.Seed,
		NetworkPolicyWarning: r.policyEnforcer.policyWarning,
		InstanceHandler:      r.startupGate,
		ServiceDialer:        r.startupGate,
	})
	if err != nil {
		return err
	}

	r.api.Store(api)
	r.Run("size of the store", func(ctx context.Context) error {
		return reportStoreQuota(ctx, r.statusBoard, api.CheckQuota)
	})
	r.Run("Kubernetes API", func(context.Context) error { return api.Wait() })

	ctx, cancel := busy.WithTimeout(r.Context(), startupTimeout, os.Getpid())
	defer cancel()
	if err := api.WaitReady(ctx); err != nil || r.cfg.NoGatewayAPI {
		return err
	}

	client, err := kube.NewClient(api.PrivilegedConfig())
	if err != nil {
		return err
	}
	return gatewayapi.WatchGatewayClassCRD(r.Context(), api.CRDInformer(), client.Discovery().RESTClient(), r.opt.Log)
}

// chooseAPIPort opens the API port on loopback. If the port is in use and no flag has set it, the instance permanently
// moves to the next free port. This must happen before the network starts, because the firewall rules contain the port.
func (r *runner) chooseAPIPort() (err error) {
	const attempts = 100
	for range attempts {
		if r.apiLoopbackListener, err = r.listenAPI("127.0.0.1"); err == nil {
			r.OnClose(func() { r.apiLoopbackListener.Close() })
			return nil
		}
		if r.opt.FixedAPIPort || r.cfg.PublishPorts { // with --publish, the container engine forwards only this port
			break
		}
		r.cfg.APIPort++
	}
	return fmt.Errorf("%w; choose a free --api-port", err)
}

// listenAPI opens the API port on one address. The API server never listens on the wildcard address.
func (r *runner) listenAPI(addr string) (net.Listener, error) {
	hostPort := net.JoinHostPort(addr, strconv.Itoa(int(r.cfg.APIPort)))
	return r.sockets.Listener("api/"+hostPort, func() (net.Listener, error) {
		return new(net.ListenConfig).Listen(r.Context(), "tcp", hostPort)
	})
}

// apiAddr returns the address at which pods and nodes reach the API server.
func (r *runner) apiAddr() netip.AddrPort {
	if r.cfg.HostIsNode {
		return netip.AddrPortFrom(r.cfg.Nodes[0].Addrs[0], r.cfg.APIPort)
	}
	return netip.AddrPortFrom(r.cfg.HostAddrs()[0], r.cfg.APIPort)
}

// dialAPI connects to the API server from a node's network namespace.
func (r *runner) dialAPI(ctx context.Context, from netns.NS) (net.Conn, error) {
	addr := r.apiAddr()
	if r.cfg.HostIsNode { // use loopback, because the host may lose its address, for example on Wi-Fi
		addr = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), addr.Port())
	}
	return from.DialContext(ctx, "tcp", addr.String())
}

// dialForAPIServer dials on behalf of the API server. It reaches kubelets from the host, and pods and Services from a
// node.
func (r *runner) dialForAPIServer(ctx context.Context, network, addr string) (net.Conn, error) {
	if to, err := netip.ParseAddrPort(addr); err == nil && model.PrefixesContain(r.cfg.NodeCIDRs(), to.Addr()) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	return netns.FromPath(r.fleet.ReachableNode().Netns).DialContext(ctx, network, addr)
}

// writeKubeconfig writes the instance's own kubeconfig and adds the cluster to the user's.
func (r *runner) writeKubeconfig() error {
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(r.cfg.APIPort)))
	data, err := r.api.Load().Kubeconfig(r.inst.KubeContext(), address)
	if err != nil {
		return err
	}

	file := r.inst.KubeconfigPath()
	// On the first write, give the directory to the user, who could not open the file otherwise.
	if _, err := os.Stat(file); err != nil {
		if err := os.Chown(filepath.Dir(file), r.opt.Owner.UID, r.opt.Owner.GID); err != nil {
			return fmt.Errorf("give the state folder to its user: %w", err)
		}
	}

	if err := kubeconfig.Merge(file, r.inst.KubeContext(), data, r.opt.Owner.UID, r.opt.Owner.GID); err != nil {
		return err
	}
	if r.cfg.Kubeconfig == "" {
		return nil
	}
	return kubeconfig.Merge(r.cfg.Kubeconfig, r.inst.KubeContext(), data, r.opt.Owner.UID, r.opt.Owner.GID)
}
