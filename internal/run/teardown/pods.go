package teardown

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"minato/internal/cluster/containerd"
	"minato/internal/cluster/kubelet"
	"minato/internal/cluster/nodes"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
	"minato/internal/sys/netns"
	"minato/internal/text/plural"
)

// stopPods stops all pods in parallel, running their lifecycle hooks. Errors of individual pods are only printed.
func stopPods(ctx context.Context, inst instance.Instance, maxGrace time.Duration, p *progress.Reporter) error {
	cfg, _, err := inst.LoadConfig()
	if err != nil {
		return err
	}

	runtime, err := containerd.Connect(ctx, containerdConfig(inst))
	if err != nil {
		return fmt.Errorf("connect to containerd: %w", err)
	}
	defer runtime.Close(ctx)

	var pods []kubelet.RunningPod
	for _, n := range cfg.Nodes {
		node := withStateDirAndWarnings(kubelet.Shutdown{
			NodeName:       n.Name,
			Address:        n.Addrs[0],
			Runtime:        runtime,
			MaxGracePeriod: maxGrace,
		}, inst, p)
		if !cfg.HostIsNode {
			node.Netns = netns.FromPath(nodes.NetnsPath(inst.Name, n.Name))
		}

		running, err := node.RunningPods(ctx)
		if err != nil {
			return err
		}
		pods = append(pods, running...)
	}

	if len(pods) > 0 {
		p.Printf("  stopping %s, with up to %v of grace (`minato down --grace` shortens it)", plural.Count(len(pods), "pod"),
			longestGrace(pods))
		stopWithProgress(ctx, pods, p)
	}
	return nil
}

// StopRemovedNodePods stops the pods that remain on a removed node after its drain. Their HTTP hooks fail, because the
// node's network namespace is gone.
func StopRemovedNodePods(ctx context.Context, inst instance.Instance, node kubelet.Shutdown,
	p *progress.Reporter) error {
	node.Netns = netns.FromPath(nodes.NetnsPath(inst.Name, node.NodeName))
	pods, err := withStateDirAndWarnings(node, inst, p).RunningPods(ctx)
	if len(pods) > 0 {
		stopWithProgress(ctx, pods, p)
	}
	return err
}

func withStateDirAndWarnings(node kubelet.Shutdown, inst instance.Instance, p *progress.Reporter) kubelet.Shutdown {
	node.StateDir = inst.NodeDir(node.NodeName)
	node.Warn = func(pod, message string) { p.Printf("  warning: pod %s: %s", pod, message) }
	return node
}

const (
	progressInterval = 5 * time.Second // how often to print the pods that are still stopping
	maxReportedPods  = 3               // how many pod names a progress message lists
)

// stopWithProgress stops pods in parallel, and periodically prints which ones it is still waiting for.
func stopWithProgress(ctx context.Context, pods []kubelet.RunningPod, p *progress.Reporter) {
	slices.SortFunc(pods, func(a, b kubelet.RunningPod) int { return strings.Compare(a.Name, b.Name) })
	start := time.Now()
	stopped := make(chan kubelet.RunningPod)
	for _, pod := range pods {
		go func() {
			if err := pod.Stop(ctx); err != nil && ctx.Err() == nil {
				p.Printf("  warning: pod %s: %v", pod.Name, err)
			}
			stopped <- pod
		}()
	}

	report := time.Tick(progressInterval)
	for len(pods) > 0 {
		select {
		case pod := <-stopped:
			i := slices.Index(pods, pod)
			pods = slices.Delete(pods, i, i+1)
		case <-report:
			p.Printf("  %s ...", describeWait(pods, time.Since(start)))
		}
	}

	if ctx.Err() == nil {
		p.ReportDuration("pods stopped", start)
	}
}

func describeWait(pods []kubelet.RunningPod, waited time.Duration) string {
	var names []string
	for _, pod := range pods[:min(len(pods), maxReportedPods)] {
		names = append(names, pod.Name)
	}
	return fmt.Sprintf("waiting for %s: %s (%v of grace left)", plural.Count(len(pods), "pod"), strings.Join(names, ", "),
		max(0, longestGrace(pods)-waited).Round(time.Second))
}

func longestGrace(pods []kubelet.RunningPod) (longest time.Duration) {
	for _, pod := range pods {
		longest = max(longest, pod.GracePeriod)
	}
	return longest
}
