package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"minato/internal/cluster/kubelet"
	"minato/internal/inspect/liveprobe"
	"minato/internal/model"
)

// containerdTimeout limits the wait for containerd, so that explain still responds if containerd hangs.
const containerdTimeout = 5 * time.Second

// newSocketLister returns a function that lists a pod's listening sockets and caches the result. After one timeout, all
// further calls fail immediately.
func (c control) newSocketLister(ctx context.Context) func(*model.Pod) ([]model.Socket, error) {
	cache := map[model.ObjectName][]model.Socket{}
	var timeoutErr error
	return func(p *model.Pod) (sockets []model.Socket, err error) {
		name := model.ObjectName{Namespace: p.Namespace, Name: p.Name}
		if cached, ok := cache[name]; ok || timeoutErr != nil {
			return cached, timeoutErr
		}

		ctx, cancel := context.WithTimeout(ctx, containerdTimeout)
		defer cancel()

		network, err := c.podNetworkOf(ctx, p)
		timeoutErr = ctx.Err() // nil unless containerd took too long or the request was canceled
		if err != nil {
			return nil, err
		}

		for _, protocol := range []model.Protocol{model.TCP, model.UDP} {
			tables, err := readSocketTables(network, protocol.String())
			if err != nil {
				return nil, err
			}
			sockets = append(sockets, liveprobe.ParseListeningSockets(tables, protocol)...)
		}

		cache[name] = sockets
		return sockets, nil
	}
}

// podNetworkByName looks up the network of a pod given as NAMESPACE/NAME.
func (c control) podNetworkByName(ctx context.Context, pod string) (kubelet.PodNetwork, error) {
	namespace, name, _ := strings.Cut(pod, "/")
	pods := c.NewPodLookup(ctx)
	p, _ := pods.Pod(namespace, name)
	if p.Node == "" {
		return kubelet.PodNetwork{}, cmp.Or(pods.Err(), fmt.Errorf("pod %s is on no node", pod))
	}
	return c.podNetworkOf(ctx, &p)
}

func (c control) podNetworkOf(ctx context.Context, p *model.Pod) (kubelet.PodNetwork, error) {
	n, err := c.Fleet.LookupNode(p.Node)
	if err != nil {
		return kubelet.PodNetwork{}, err
	}
	return n.Kubelet.PodNetwork(ctx, p.Namespace, p.Name)
}

func (c control) readPodSocketTables(ctx context.Context, pod, protocol string) (string, error) {
	network, err := c.podNetworkByName(ctx, pod)
	if err != nil {
		return "", err
	}
	return readSocketTables(network, protocol)
}

// readSocketTables returns a pod's IPv4 and IPv6 socket tables for a protocol, as found in /proc/net.
func readSocketTables(network kubelet.PodNetwork, protocol string) (string, error) {
	ipv4, err := readFileLimited(filepath.Join(network.ProcNetDir, protocol))
	if err == nil && ipv4 == "" {
		err = errors.New("the pod has ended")
	}
	ipv6, ipv6Err := readFileLimited(filepath.Join(network.ProcNetDir, protocol+"6"))
	return ipv4 + "\n" + ipv6, cmp.Or(err, ipv6Err)
}

// readFileLimited reads at most 1 MiB of a file, because a pod could make the file huge. A missing file reads as empty.
func readFileLimited(path string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close()

	content, err := io.ReadAll(io.LimitReader(f, 1<<20))
	return string(content), err
}
