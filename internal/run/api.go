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

// startAPI starts the Kubernetes API server, listening on loopback and on the node network, and waits until it is
// ready.
func (u *runner) startAPI() error {
	nodeListener, err := u.listenAPI(u.apiAddr().Addr().String())
	if err != nil {
		return fmt.Errorf("%w; choose a free --api-port", err)
	}

	warn := func(text string) { u.Printf("  warning: %s", text) }
	gateways := gatewayapi.Installer{Bundle: bundle.Embedded(), Disabled: u.cfg.NoGatewayAPI, Notify: warn}
	api, err := apiserver.Start(u.Context(), apiserver.Config{
		Dir:                 u.inst.StateDir,
		Listeners:           append([]net.Listener{u.apiLoopback, nodeListener}, u.published.APIListeners...),
		AdvertiseAddr:       u.apiAddr(),
		ServiceCIDRs:        u.cfg.ServiceCIDRs(),
		DNSAddrs:            u.cfg.DNSAddrs(),
		ClusterDomain:       u.cfg.ClusterDomain,
		MachineAddrs:        u.machineAddrs,
		NodePortRange:       apiserver.PortRange{First: 30000, Last: 32767},
		Dial:                u.dialFromAPI,
		Log:                 u.opt.Log,
		CertificateLifetime: u.cfg.CertificateLifetime,
		EventTTL:            u.cfg.EventTTL,
		Notify:              warn,
		Seed:                gateways.Seed,
		PolicyWarning:       u.policies.policyWarning,
		InstanceHandler:     u.gate,
		Services:            u.gate,
	})
	if err != nil {
		return err
	}

	u.api.Store(api)
	u.Run("size of the store", func(ctx context.Context) error { return reportStoreQuota(ctx, u.board, api.CheckQuota) })
	u.Run("Kubernetes API", func(context.Context) error { return api.Wait() })

	ctx, cancel := busy.WithTimeout(u.Context(), startupTimeout, os.Getpid())
	defer cancel()
	if err := api.WaitReady(ctx); err != nil || u.cfg.NoGatewayAPI {
		return err
	}

	client, err := kube.NewClient(api.PrivilegedConfig())
	if err != nil {
		return err
	}
	return gatewayapi.WatchGatewayClassCRD(u.Context(), api.CRDInformer(), client.Discovery().RESTClient(), u.opt.Log)
}

// chooseAPIPort opens the API port on loopback. It must run before the network starts, because the packet filter
// includes the port. If the port is in use and was not set by a flag, the instance permanently moves to the next free
// one.
func (u *runner) chooseAPIPort() (err error) {
	const attempts = 100
	for range attempts {
		if u.apiLoopback, err = u.listenAPI("127.0.0.1"); err == nil {
			u.OnClose(func() { u.apiLoopback.Close() })
			return nil
		}
		if u.opt.FixedAPIPort || u.cfg.Publish { // a container publishes one fixed port
			break
		}
		u.cfg.APIPort++
	}
	return fmt.Errorf("%w; choose a free --api-port", err)
}

// listenAPI opens the API port on one address. The API server never listens on the wildcard address.
func (u *runner) listenAPI(addr string) (net.Listener, error) {
	hostPort := net.JoinHostPort(addr, strconv.Itoa(int(u.cfg.APIPort)))
	return u.sockets.Listener("api/"+hostPort, func() (net.Listener, error) {
		return new(net.ListenConfig).Listen(u.Context(), "tcp", hostPort)
	})
}

// apiAddr returns the address at which pods and nodes reach the API server.
func (u *runner) apiAddr() netip.AddrPort {
	if u.cfg.HostIsNode {
		return netip.AddrPortFrom(u.cfg.Nodes[0].Addrs[0], u.cfg.APIPort)
	}
	return netip.AddrPortFrom(u.cfg.HostAddrs()[0], u.cfg.APIPort)
}

// dialAPI connects to the API server from a node's network namespace.
func (u *runner) dialAPI(ctx context.Context, from netns.NS) (net.Conn, error) {
	addr := u.apiAddr()
	if u.cfg.HostIsNode { // this machine may lose its address for a while, for example with a wireless link
		addr = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), addr.Port())
	}
	return from.DialContext(ctx, "tcp", addr.String())
}

// dialFromAPI dials on behalf of the API server. It reaches kubelets from the host, and pods and Services from a node.
func (u *runner) dialFromAPI(ctx context.Context, network, addr string) (net.Conn, error) {
	if to, err := netip.ParseAddrPort(addr); err == nil && model.PrefixesContain(u.cfg.NodeCIDRs(), to.Addr()) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	return netns.FromPath(u.fleet.ReachableNode().Netns).DialContext(ctx, network, addr)
}

// writeKubeconfig writes the instance's own kubeconfig and adds the cluster to the user's.
func (u *runner) writeKubeconfig() error {
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(u.cfg.APIPort)))
	data, err := u.api.Load().Kubeconfig(u.inst.KubeContext(), address)
	if err != nil {
		return err
	}

	file := u.inst.KubeconfigPath()
	if _, err := os.Stat(file); err != nil { // the user needs access to the new file's directory
		if err := os.Chown(filepath.Dir(file), u.opt.Owner.UID, u.opt.Owner.GID); err != nil {
			return fmt.Errorf("give the state folder to its user: %w", err)
		}
	}

	if err := kubeconfig.Merge(file, u.inst.KubeContext(), data, u.opt.Owner.UID, u.opt.Owner.GID); err != nil {
		return err
	}
	if u.cfg.Kubeconfig == "" {
		return nil
	}
	return kubeconfig.Merge(u.cfg.Kubeconfig, u.inst.KubeContext(), data, u.opt.Owner.UID, u.opt.Owner.GID)
}
