//go:build linux

// Package cni connects pods to the networks of their nodes when containerd asks for it. It installs the CNI plugin and
// its configuration, and serves the requests of the plugin.
//
// One containerd serves all nodes of an instance, so each sandbox has an annotation with the name of its node.
// containerd passes the annotations to the plugin (CNI capability io.kubernetes.cri.pod-annotations). The plugin passes
// them to the daemon over the control socket. The daemon knows the nodes and does the work itself.
//
// The package does not create interfaces or allocate addresses. An Attacher does that, with internal/cluster/nodes.
package cni

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/cluster/cni/plugin"
	"minato/internal/sys/netns"
)

// Version is the CNI version of configuration and results.
const Version = "1.0.0"

// These sandbox annotations hold the name of the pod's node, and "true" for a hostNetwork pod.
const (
	AnnotationNode        = plugin.AnnotationNode
	AnnotationHostNetwork = plugin.AnnotationHostNetwork
)

// Request is one CNI command for one sandbox.
type Request = plugin.Request

// PortMapping maps a hostPort to a port of the pod.
type PortMapping = plugin.PortMapping

// Result is a CNI result, version 1.0.0 (CNI specification, "Success").
type Result struct {
	CNIVersion string      `json:"cniVersion"`
	Interfaces []Interface `json:"interfaces,omitempty"`
	IPs        []IP        `json:"ips,omitempty"`
	Routes     []Route     `json:"routes,omitempty"`
}

// Interface is a network interface that was created. Sandbox is the path of its network namespace, or empty for the
// node's.
type Interface struct {
	Name    string `json:"name"`
	Mac     string `json:"mac,omitempty"`
	Sandbox string `json:"sandbox,omitempty"`
}

// IP is an address in CIDR notation. Interface is an index into Result.Interfaces.
type IP struct {
	Address   string `json:"address"`
	Gateway   string `json:"gateway,omitempty"`
	Interface *int   `json:"interface,omitempty"`
}

// Route is a route in the sandbox.
type Route struct {
	Dst string `json:"dst"`
	GW  string `json:"gw,omitempty"`
}

// Attacher connects sandboxes to nodes. Both methods must be idempotent, because the runtime may repeat them. Detach
// may be called without a Netns, and for a sandbox that was never attached.
type Attacher interface {
	Attach(context.Context, Request) (*Result, error)
	Detach(context.Context, Request) error
}

// Handler serves the plugin's requests. Mount it at "POST /cni" of the control socket. Only root may write to that
// socket, because a request contains the path of a namespace that is entered as root.
func Handler(attacher Attacher, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var req Request
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16)).Decode(&req); err != nil {
			http.Error(w, fmt.Sprintf("decoding the request: %v", err), http.StatusBadRequest)
			return
		}

		result, err := runCommand(r.Context(), attacher, req)
		if err != nil {
			log.Warn("setting up or removing the network of a pod failed", "command", req.Command, "pod",
				req.PodNamespace+"/"+req.PodName, "node", req.Node, "error", err)
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		// Only ADD has a response body.
		if result == nil {
			return
		}

		result.CNIVersion = Version
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(result)
	})
}

// runCommand executes one CNI command. Only ADD has a result.
func runCommand(ctx context.Context, attacher Attacher, req Request) (*Result, error) {
	switch req.Command {
	case "ADD":
		result, err := attacher.Attach(ctx, req)
		if err != nil || req.HostNetwork {
			return result, err
		}
		return result, setLoopbackUp(req.Netns)
	case "DEL":
		return nil, attacher.Detach(ctx, req)
	case "CHECK":
		return nil, nil
	}
	return nil, fmt.Errorf("unknown CNI command %q", req.Command)
}

// setLoopbackUp brings up lo in the network namespace at path.
func setLoopbackUp(path string) error {
	err := netns.FromPath(path).Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		return netlink.LinkSetUp(lo)
	})
	if err != nil {
		return fmt.Errorf("bring lo up in %s: %w", path, err)
	}
	return nil
}

// BindNodeNetns bind-mounts the node's network namespace over a sandbox's. This turns an ordinary sandbox into a
// hostNetwork pod of a virtual node. The runtime removes the mount with the sandbox. BindNodeNetns is idempotent, and
// must run in containerd's mount namespace.
//
// Afterwards, the sandbox's path leads to the node's own interfaces, so detaching the sandbox must not change them.
func BindNodeNetns(sandbox, node string) error {
	sandboxNS, err := os.Stat(sandbox)
	if err != nil {
		return err
	}
	nodeNS, err := os.Stat(node)
	if err != nil {
		return err
	}
	if os.SameFile(sandboxNS, nodeNS) {
		return nil
	}

	// EINVAL means that nothing is mounted there.
	if err := unix.Unmount(sandbox, 0); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("unmount the sandbox's namespace %s: %w", sandbox, err)
	}
	if err := unix.Mount(node, sandbox, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("bind %s over %s: %w", node, sandbox, err)
	}
	return nil
}
