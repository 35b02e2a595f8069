// Package incluster runs the steps of package liveprobe in any cluster, with the user's own credentials. It uses
// minato's image if minato is installed, and busybox otherwise.
//
// If the client is a specific pod, it adds an ephemeral container, which shares the pod's IP, labels and resolv.conf.
// For "any pod" and for nodes, it creates a temporary pod. Each container runs one command and exits. For "lan", the
// steps run on the user's machine.
package incluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/liveprobe"
	"minato/internal/inspect/podexec"
	"minato/internal/source/kube"
)

// DefaultImage is the image of the probe unless the user names another one.
const DefaultImage = "busybox:1.37"

// Config says where and how to probe.
type Config struct {
	Kubeconfig, Context string       // empty values select kubectl's defaults
	Namespace           string       // for the temporary pod if the client is a node; empty means "default"
	Image               string       // must contain busybox
	AgentImage          string       // minato-agent's image, which is tried first; may be empty
	Notify              func(string) // tells the user what will be run or created
}

// Probe opens a real connection to verify r, and corrects r with the outcome. After an error, r keeps its verdict.
func Probe(ctx context.Context, cfg Config, r *explain.Result, explainer liveprobe.Explainer) error {
	config, err := kube.UserConfig(cfg.Kubeconfig, cfg.Context)
	if err != nil {
		return liveprobe.RecordFailure(r, err)
	}

	api, err := kube.NewCLIClient(config)
	if err != nil {
		return liveprobe.RecordFailure(r, err)
	}

	p := &prober{Config: cfg, restConfig: config, api: api, from: r.From}
	if r.From.Kind == "lan" {
		return liveprobe.Probe(ctx, r, liveprobe.LocalProber{
			From:             "this machine",
			Notify:           cfg.Notify,
			Dial:             new(net.Dialer).DialContext,
			ReadSocketTables: p.Sockets,
		}, explainer)
	}
	return liveprobe.Probe(ctx, r, p, explainer)
}

// prober implements liveprobe.Prober with containers in the cluster.
type prober struct {
	Config
	restConfig *rest.Config
	api        kubernetes.Interface
	from       explain.Origin
}

// Run runs the steps from the client's location. If minato's image fails, it retries with busybox.
func (p *prober) Run(ctx context.Context, s liveprobe.Steps) (liveprobe.Observations, error) {
	for {
		observed, err := p.runOnce(ctx, s)
		if !p.fallBackToBusybox(err) {
			return observed, err
		}
	}
}

// runOnce runs the steps in one container with the current image.
func (p *prober) runOnce(ctx context.Context, s liveprobe.Steps) (liveprobe.Observations, error) {
	command := scriptCommand
	parse := parseScriptOutput
	if p.AgentImage != "" {
		command = agentCommand
		parse = parseAgentOutput
	}

	var output, from, sidecar string
	var err error
	// Only a specific pod has a name of the form NAMESPACE/NAME.
	if namespace, name, isPod := strings.Cut(p.from.Name, "/"); isPod {
		var pod *corev1.Pod
		pod, err = p.getRunningPod(ctx, namespace, name)
		if err == nil {
			from = "an ephemeral container in pod " + p.from.Name
			sidecar = sidecarOf(pod)
			output, err = p.runInEphemeralContainer(ctx, pod, s.String(), command(s, 0))
		}
	} else {
		// NetworkPolicy engines need a moment to learn about a new pod.
		pod := p.newTemporaryPod(command(s, 2*time.Second))
		from = "a temporary pod in namespace " + pod.Namespace + ", on " + p.from.Node
		if pod.Spec.HostNetwork {
			from = "a temporary pod in the network of " + p.from.Node
		}
		output, err = p.runInTemporaryPod(ctx, pod, s.String())
	}

	if err != nil {
		return liveprobe.Observations{}, err
	}

	observed, err := parse(s, output)
	if err != nil {
		return observed, fmt.Errorf("%w; %s", err, probeImageAdvice)
	}

	observed.From = from
	observed.Sidecar = sidecar
	return observed, nil
}

func (p *prober) getRunningPod(ctx context.Context, namespace, name string) (*corev1.Pod, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	pod, err := p.api.CoreV1().Pods(namespace).Get(ctx, name, metav1.GetOptions{})
	switch {
	case err != nil:
		return nil, fmt.Errorf("read pod %s/%s: %w", namespace, name, err)
	case pod.DeletionTimestamp != nil || kube.IsPodFinished(pod):
		return nil, fmt.Errorf("pod %s/%s has ended or is terminating", namespace, name)
	}
	return pod, nil
}

// sidecarOf returns the name of the service mesh container that intercepts a pod's connections, or "".
func sidecarOf(pod *corev1.Pod) string {
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		if slices.Contains([]string{"istio-proxy", "linkerd-proxy", "kuma-sidecar", "consul-dataplane"}, c.Name) {
			return c.Name
		}
	}
	return ""
}

// Sockets reads a pod's socket tables by running cat in the pod. If that fails, it uses an ephemeral container.
func (p *prober) Sockets(ctx context.Context, name, protocol string) (string, error) {
	namespace, short, _ := strings.Cut(name, "/")
	pod, err := p.getRunningPod(ctx, namespace, short)
	if err != nil {
		return "", err
	}

	// Only listening sockets are needed. The TCP table lists them first, so truncating the output loses none.
	var tables string
	files := []string{"/proc/net/" + protocol, "/proc/net/" + protocol + "6"}
	p.Notify(fmt.Sprintf("will run cat for %s in pod %s, to see where it listens", strings.Join(files, " and "), name))
	for _, file := range files {
		table, err := p.execInPod(ctx, pod, "cat", file)
		tables += table + "\n"
		// A file may be missing, as without IPv6. Any other empty output means that cat could not be run.
		if table == "" && (err == nil || !strings.Contains(err.Error(), "No such file")) {
			tables = ""
			break
		}
	}

	// Every socket table has "local_address" in its header. If cat printed none, use an ephemeral container.
	if !strings.Contains(tables, "local_address") && ctx.Err() == nil {
		tables, err = p.readSocketsInEphemeralContainer(ctx, pod, protocol, files)
		for p.fallBackToBusybox(err) {
			tables, err = p.readSocketsInEphemeralContainer(ctx, pod, protocol, files)
		}
	}

	if err == nil && !strings.Contains(tables, "local_address") {
		err = errors.New("the pod shows no table of sockets")
	}
	return tables, err
}

// readSocketsInEphemeralContainer reads the socket tables of a protocol from an ephemeral container in pod.
func (p *prober) readSocketsInEphemeralContainer(
	ctx context.Context, pod *corev1.Pod, protocol string, files []string,
) (string, error) {
	const purpose = "read these files, because cat could not be run there"
	if p.AgentImage == "" {
		argv := []string{"busybox", "sh", "-c", `for file; do head -n 2000 "$file" 2>/dev/null; done; true`, "minato-probe"}
		return p.runInEphemeralContainer(ctx, pod, purpose, append(argv, files...))
	}

	var r liveprobe.ProbeResponse
	output, err := p.runInEphemeralContainer(ctx, pod, purpose,
		agentArgv(liveprobe.ProbeRequest{SocketsProtocol: protocol}))
	if err == nil {
		err = json.Unmarshal([]byte(output), &r)
	}
	return r.SocketTables, err
}

// execInPod runs a command in the pod's first running container, and returns up to maxOutputBytes of its output.
func (p *prober) execInPod(ctx context.Context, pod *corev1.Pod, argv ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	i := slices.IndexFunc(pod.Status.ContainerStatuses,
		func(c corev1.ContainerStatus) bool { return c.State.Running != nil })
	if i < 0 {
		return "", errors.New("no container runs")
	}

	return podexec.Command{
		API:       p.api,
		REST:      p.restConfig,
		Namespace: pod.Namespace,
		Pod:       pod.Name,
		Container: pod.Status.ContainerStatuses[i].Name,
		Argv:      argv,
	}.Output(ctx, nil, maxOutputBytes)
}
