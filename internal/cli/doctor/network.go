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

func forwarding(_ context.Context, s System, _ Options) (Finding, error) {
	b, err := s.ReadFile("/proc/sys/net/ipv4/ip_forward")
	if err != nil {
		return Finding{}, err
	}
	if strings.TrimSpace(string(b)) == "1" {
		return ok("net.ipv4.ip_forward is on")
	}

	mounts, err := s.ReadFile("/proc/mounts")
	if err != nil {
		return Finding{}, err
	}

	for line := range strings.Lines(string(mounts)) { // device mountpoint type options
		if v := strings.Fields(line); len(v) > 3 && v[1] == "/proc/sys" && slices.Contains(strings.Split(v[3], ","), "ro") {
			return warn("set it outside of this container: sysctl net.ipv4.ip_forward=1",
				"net.ipv4.ip_forward is off and cannot be set here: pods will not reach the outside")
		}
	}
	return ok("net.ipv4.ip_forward is off; minato up turns it on, and minato down turns it off again")
}

func ranges(_ context.Context, s System, _ Options) (Finding, error) {
	seen, err := s.InspectFirewall()
	var used *nodes.RangeError
	switch {
	case errors.As(err, &used) && used.RangesFixed:
		return fail("take that interface down first", "%s is in use by %s", used.Range, used.UsedBy)
	case len(seen.Overlaps) > 0:
		var all []string
		for _, f := range seen.Overlaps {
			all = append(all, f.Text)
		}
		return warn("nothing, unless you need those machines", "%s", strings.Join(all, "; "))
	case errors.As(err, &used):
		return fail("choose another range with "+used.Flag, "%s is in use by %s", used.Range, used.UsedBy)
	case err != nil:
		return Finding{}, err
	}
	return ok("free, or used by this instance")
}

func firewalls(_ context.Context, s System, _ Options) (Finding, error) {
	f, err := s.InspectFirewall()
	switch {
	case errors.Is(err, nodes.ErrRangeInUse):
		return warn("choose another address range first", "not checked")
	case err != nil:
		return Finding{}, err
	case len(f.Notices) > 0:
		return warn(f.Notices[0].Command, "%s", f.Notices[0].Problem)
	case len(f.OpenedFirewalls) > 0:
		return ok("%s; minato up allows the nodes, and minato delete removes the exception",
			strings.Join(f.OpenedFirewalls, ", "))
	}
	return ok("none that drops forwarded packets")
}

// portKubelet detects the kubelet of another cluster, even if that cluster has no firewall rules yet.
func portKubelet(_ context.Context, s System, w Options) (Finding, error) {
	if !w.HostIsNode || w.Running {
		return ok("owned by the cluster's nodes")
	}
	err := s.TryListen(":10250")
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		return fail("stop the other Kubernetes on this machine (k3s: k3s-killall.sh, kubeadm: kubeadm reset), or omit --host",
			"used by %s, probably the kubelet of another cluster", s.PortOwner(10250))
	case err != nil:
		return Finding{}, err
	}
	return ok("free")
}

func portHTTP(_ context.Context, s System, w Options) (Finding, error) {
	if !w.HostIsNode || w.Running {
		return ok("owned by the cluster's nodes")
	}
	for _, port := range []uint16{80, 443} {
		err := s.TryListen(":" + strconv.Itoa(int(port)))
		switch {
		case errors.Is(err, unix.EADDRINUSE):
			return ok("%d is used by %s, so Ingresses are served only at an address of --lb-range", port, s.PortOwner(port))
		case err != nil:
			return Finding{}, err
		}
	}
	return ok("free, and 443 too")
}

func portAPI(_ context.Context, s System, w Options) (Finding, error) {
	if w.Running {
		return ok("%d, used by the running instance", w.APIPort)
	}
	err := s.TryListen(net.JoinHostPort("127.0.0.1", strconv.Itoa(int(w.APIPort))))
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		return warn("minato will use the next free port; to choose one, use --api-port", "%d is used by %s", w.APIPort,
			s.PortOwner(w.APIPort))
	case err != nil:
		return Finding{}, err
	}
	return ok("%d is free", w.APIPort)
}
