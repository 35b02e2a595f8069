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

// runtimeTime limits the wait for containerd, so that explain still answers if that hangs.
const runtimeTime = 5 * time.Second

// sockets returns a function that lists the sockets of pods, once for each pod.
func (c control) sockets(ctx context.Context) func(*model.Pod) ([]model.Socket, error) {
	known := map[model.ObjectName][]model.Socket{}
	var hangs error
	return func(p *model.Pod) (all []model.Socket, err error) {
		name := model.ObjectName{Namespace: p.Namespace, Name: p.Name}
		if all, ok := known[name]; ok || hangs != nil {
			return all, hangs
		}

		ctx, cancel := context.WithTimeout(ctx, runtimeTime)
		defer cancel()

		network, err := c.networkOf(ctx, p)
		hangs = ctx.Err()
		if err != nil {
			return nil, err
		}

		for _, protocol := range []model.Protocol{model.TCP, model.UDP} {
			tables, err := readTables(network, protocol.String())
			if err != nil {
				return nil, err
			}
			all = append(all, liveprobe.ParseListeningSockets(tables, protocol)...)
		}

		known[name] = all
		return all, nil
	}
}

func (c control) podNetwork(ctx context.Context, pod string) (kubelet.PodNetwork, error) {
	namespace, name, _ := strings.Cut(pod, "/")
	pods := c.Pods(ctx)
	p, _ := pods.Pod(namespace, name)
	if p.Node == "" {
		return kubelet.PodNetwork{}, cmp.Or(pods.Err(), fmt.Errorf("pod %s is on no node", pod))
	}
	return c.networkOf(ctx, &p)
}

func (c control) networkOf(ctx context.Context, p *model.Pod) (kubelet.PodNetwork, error) {
	n, err := c.Fleet.LookupNode(p.Node)
	if err != nil {
		return kubelet.PodNetwork{}, err
	}
	return n.Kubelet.PodNetwork(ctx, p.Namespace, p.Name)
}

func (c control) socketTables(ctx context.Context, pod, protocol string) (string, error) {
	network, err := c.podNetwork(ctx, pod)
	if err != nil {
		return "", err
	}
	return readTables(network, protocol)
}

func readTables(network kubelet.PodNetwork, protocol string) (string, error) {
	ipv4, err := readBeginning(filepath.Join(network.ProcNetDir, protocol))
	if err == nil && ipv4 == "" {
		err = errors.New("the pod has ended")
	}
	ipv6, ipv6Err := readBeginning(filepath.Join(network.ProcNetDir, protocol+"6"))
	return ipv4 + "\n" + ipv6, cmp.Or(err, ipv6Err)
}

// readBeginning reads the first megabyte of a file whose size a pod controls. A missing file counts as empty.
func readBeginning(path string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, 1<<20))
	return string(content), err
}
