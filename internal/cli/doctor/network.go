//go:build linux

package doctor

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/cluster/nodes"
)

// checkIPForwarding warns if IPv4 forwarding is off and minato cannot turn it on, because /proc/sys is read-only.
func checkIPForwarding(_ context.Context, s System, _ Options) (Finding, error) {
	data, err := s.ReadFile("/proc/sys/net/ipv4/ip_forward")
	if err != nil {
		return Finding{}, err
	}
	if strings.TrimSpace(string(data)) == "1" {
		return okFinding("net.ipv4.ip_forward is on")
	}

	mounts, err := s.ReadFile("/proc/mounts")
	if err != nil {
		return Finding{}, err
	}

	for line := range strings.Lines(string(mounts)) { // device mountpoint type options
		fields := strings.Fields(line)
		if len(fields) <= 3 || fields[1] != "/proc/sys" {
			continue
		}
		if slices.Contains(strings.Split(fields[3], ","), "ro") {
			return warnFinding("set it outside of this container: sysctl net.ipv4.ip_forward=1",
				"net.ipv4.ip_forward is off and cannot be set here: pods will not reach the outside")
		}
	}
	return okFinding("net.ipv4.ip_forward is off; minato up turns it on, and minato down turns it off again")
}

// checkAddressRanges checks that the instance's address ranges do not overlap with networks that the machine already
// uses.
func checkAddressRanges(_ context.Context, s System, _ Options) (Finding, error) {
	preflight, err := s.InspectFirewall()
	var rangeErr *nodes.RangeError
	switch {
	case errors.As(err, &rangeErr) && rangeErr.RangesFixed: // the instance exists, so its ranges cannot change
		return failFinding("take that interface down first", "%s is in use by %s", rangeErr.Range, rangeErr.UsedBy)
	case len(preflight.Overlaps) > 0: // the instance's ranges make some of the host's networks unreachable
		var overlaps []string
		for _, f := range preflight.Overlaps {
			overlaps = append(overlaps, f.Text)
		}
		return warnFinding("nothing, unless you need those machines", "%s", strings.Join(overlaps, "; "))
	case errors.As(err, &rangeErr): // the user can still choose another range
		return failFinding("choose another range with "+rangeErr.Flag, "%s is in use by %s", rangeErr.Range, rangeErr.UsedBy)
	case err != nil:
		return Finding{}, err
	}
	return okFinding("no other network uses the node, pod and Service CIDRs")
}

// checkFirewalls reports the host's firewalls. It warns if minato cannot add its own exceptions to one of them.
func checkFirewalls(_ context.Context, s System, _ Options) (Finding, error) {
	preflight, err := s.InspectFirewall()
	switch {
	case errors.Is(err, nodes.ErrRangeInUse):
		return warnFinding("choose another address range first", "not checked")
	case err != nil:
		return Finding{}, err
	case len(preflight.Notices) > 0:
		return warnFinding(preflight.Notices[0].Command, "%s", preflight.Notices[0].Problem)
	case len(preflight.OpenedFirewalls) > 0:
		return okFinding("%s; minato up allows the nodes, and minato delete removes the exception",
			strings.Join(preflight.OpenedFirewalls, ", "))
	}
	return okFinding("no firewall drops forwarded packets")
}

// checkKubeletPort detects another Kubernetes cluster on this machine by its kubelet port, 10250. That works even
// before the other cluster has written firewall rules.
func checkKubeletPort(_ context.Context, s System, opts Options) (Finding, error) {
	if !opts.HostIsNode || opts.InstanceRunning {
		return okFinding("no conflict; the cluster's nodes can use it")
	}

	err := s.TryListen(":10250")
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		return failFinding("stop the other Kubernetes on this machine "+
			"(k3s: k3s-killall.sh, kubeadm: kubeadm reset), or omit --host",
			"used by %s, probably the kubelet of another cluster", s.PortOwner(10250))
	case err != nil:
		return Finding{}, err
	}
	return okFinding("free")
}

// checkHTTPPorts reports whether ports 80 and 443 are free. A used port is no problem, because Ingresses also work at a
// load balancer address.
func checkHTTPPorts(_ context.Context, s System, opts Options) (Finding, error) {
	if !opts.HostIsNode || opts.InstanceRunning {
		return okFinding("no conflict; the cluster's nodes can use it")
	}

	for _, port := range []uint16{80, 443} {
		err := s.TryListen(":" + strconv.Itoa(int(port)))
		switch {
		case errors.Is(err, unix.EADDRINUSE):
			return okFinding("%d is used by %s, so Ingresses are served only at an address of --lb-range",
				port, s.PortOwner(port))
		case err != nil:
			return Finding{}, err
		}
	}
	return okFinding("ports 80 and 443 are free")
}

func checkAPIPort(_ context.Context, s System, opts Options) (Finding, error) {
	if opts.InstanceRunning {
		return okFinding("%d, used by the running instance", opts.APIPort)
	}

	err := s.TryListen(net.JoinHostPort("127.0.0.1", strconv.Itoa(int(opts.APIPort))))
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		return warnFinding("minato will use the next free port; to choose one, use --api-port",
			"%d is used by %s", opts.APIPort,
			s.PortOwner(opts.APIPort))
	case err != nil:
		return Finding{}, err
	}
	return okFinding("%d is free", opts.APIPort)
}
