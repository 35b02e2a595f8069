package verify

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/kubectl/pkg/util/podutils"

	"minato/internal/inspect/verify/probe"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

const (
	agentBinary = "/minato-agent"
	// podLifetime limits how long the probe pods run if the command is killed before it deletes them.
	podLifetime     = 24 * time.Hour
	podStartTimeout = 2 * time.Minute
	// warningGracePeriod is how long warning Events for a starting pod are tolerated, because some are transient, such as
	// a failure to set up the network.
	warningGracePeriod = 20 * time.Second
)

// newPod returns a probe pod that satisfies the "restricted" Pod Security level.
func newPod(name, node string, img image) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: podSelector(name)},
		Spec: corev1.PodSpec{
			NodeName:                      node,
			Tolerations:                   []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			ServiceAccountName:            resourceName,
			AutomountServiceAccountToken:  new(false),
			EnableServiceLinks:            new(false),
			ImagePullSecrets:              img.secrets,
			TerminationGracePeriodSeconds: new(int64(1)),
			ActiveDeadlineSeconds:         new(int64(podLifetime.Seconds())),
			SecurityContext: &corev1.PodSecurityContext{
				RunAsNonRoot:   new(true),
				RunAsUser:      new(int64(65532)),
				RunAsGroup:     new(int64(65532)),
				SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
			},
			Containers: []corev1.Container{{
				Name:                     "probe",
				Image:                    img.name,
				ImagePullPolicy:          corev1.PullIfNotPresent,
				Command:                  []string{agentBinary, "--probe-server"},
				Env:                      []corev1.EnvVar{{Name: "POD_NAME", Value: name}},
				TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
				Resources: corev1.ResourceRequirements{ // zero requests fit even on a full node
					Requests: corev1.ResourceList{corev1.ResourceCPU: {}, corev1.ResourceMemory: {}},
					Limits:   corev1.ResourceList{corev1.ResourceMemory: resource.MustParse("128Mi")},
				},
				SecurityContext: &corev1.SecurityContext{
					AllowPrivilegeEscalation: new(false),
					ReadOnlyRootFilesystem:   new(true),
					Capabilities:             &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
				},
			}},
		},
	}
}

// createPods creates the ServiceAccount, copies the pull Secrets, and creates the three probe pods on each node.
func (s *Session) createPods(ctx context.Context, img image) error {
	l := &s.layout
	core := s.api.CoreV1()

	// Create a ServiceAccount, because the default one appears in a new namespace only after a delay.
	account := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: resourceName}}
	if _, err := core.ServiceAccounts(l.namespace).Create(ctx, account, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a service account: %w", err)
	}

	for _, ref := range img.secrets {
		secret, err := core.Secrets(img.namespace).Get(ctx, ref.Name, metav1.GetOptions{})
		if err == nil {
			_, err = core.Secrets(l.namespace).Create(ctx, &corev1.Secret{
				ObjectMeta: metav1.ObjectMeta{Name: ref.Name},
				Type:       secret.Type,
				Data:       secret.Data,
			}, metav1.CreateOptions{})
		}
		if err != nil {
			s.logf("continuing without the pull secret %s: %v", ref.Name, err)
		}
	}

	for _, node := range l.nodes {
		for _, kind := range []string{backendPod, clientPod, hostPod} {
			pod := newPod(node.objectName(kind), node.name, img)
			if _, shared := l.sharedEndpoints()[pod.Name]; shared {
				pod.Labels[sharedEndpointLabel] = "true"
				pod.Spec.Hostname = pod.Name
				pod.Spec.Subdomain = headlessService
			}
			if kind == hostPod {
				pod.Spec.HostNetwork = true
				pod.Spec.Containers[0].Args = []string{fmt.Sprintf("--probe-ports=%d/tcp", l.hostPort())}
			}

			_, err := core.Pods(l.namespace).Create(ctx, pod, metav1.CreateOptions{})
			if kind == hostPod && isRejected(err) {
				l.skipReasons[pod.Name] = "the cluster refuses pods in the host network: " +
					strings.TrimPrefix(err.Error(), fmt.Sprintf("pods %q is forbidden: ", pod.Name))
			} else if err != nil {
				return fmt.Errorf("create a pod on %s: %w", node.name, err)
			}
		}
	}
	return nil
}

// runPhase tells waitForPods how to treat a pod that is stuck.
type runPhase bool

const (
	duringStartup runPhase = true  // a stuck pod is an immediate error
	afterStartup  runPhase = false // the pod's node may just be restarting
)

// waitForPods waits until the pods are ready, and reads all addresses into the layout.
func (s *Session) waitForPods(ctx context.Context, phase runPhase) error {
	starting := phase == duringStartup
	start := time.Now()
	var networkReads int
	for {
		waiting, err := s.readPods(ctx, phase, time.Since(start))
		if err != nil {
			return err
		}
		if waiting == nil {
			// The pods are ready, so exec into them to read their addresses. During startup, give up after three attempts.
			waiting = s.readNetworks(ctx)
			networkReads++
		}
		if waiting == nil || time.Since(start) > podStartTimeout || (starting && networkReads == 3) {
			s.layout.podsJustChecked = starting
			return waiting
		}

		if wake.Sleep(ctx, pollInterval) != nil {
			return ctx.Err()
		}
	}
}

// readPods reads the pods' IPs into the layout. waited is how long the caller has been waiting for the pods.
//
// The result waiting is a temporary problem, such as a pod that is not ready yet, whereas err is a permanent one.
func (s *Session) readPods(ctx context.Context, phase runPhase, waited time.Duration) (waiting, err error) {
	starting := phase == duringStartup
	l := &s.layout
	list, err := s.api.CoreV1().Pods(l.namespace).List(ctx, metav1.ListOptions{LabelSelector: verifyLabel})
	if isRejected(err) {
		return nil, fmt.Errorf("list the pods: %w", err)
	}
	if err != nil { // the API server may be restarting
		return fmt.Errorf("list the pods: %w", err), ctx.Err()
	}

	for _, node := range l.nodes {
		ipsByKind := map[string]*[]netip.Addr{
			clientPod:  &node.clientIPs,
			backendPod: &node.backendIPs,
			hostPod:    &node.hostIPs,
		}
		for kind, ips := range ipsByKind {
			name := node.objectName(kind)
			if l.skipReasons[name] != "" {
				continue
			}

			i := slices.IndexFunc(list.Items, func(p corev1.Pod) bool { return p.Name == name })
			if i < 0 {
				return nil, fmt.Errorf("the pod %s/%s on %s was deleted", l.namespace, name, node.name)
			}

			pod := &list.Items[i]
			*ips = nil
			for _, ip := range pod.Status.PodIPs {
				*ips = append(*ips, parseAddrs([]string{ip.IP})...)
			}

			if podutils.IsPodReady(pod) && (len(*ips) > 0 || kind == hostPod) {
				continue
			}

			// During startup, give up on any stuck pod. Afterwards its node may just be restarting, so give up only on a pod in
			// phase Failed.
			why := stuckReason(pod)
			if why == "" && starting && waited > warningGracePeriod {
				why = s.lastWarning(ctx, pod)
			}
			if why != "" && (starting || pod.Status.Phase == corev1.PodFailed) {
				return nil, fmt.Errorf("the pod %s cannot start on %s: %s", name, node.name, why)
			}

			waiting = fmt.Errorf("the pod %s on %s is not ready after %s: %s", name, node.name, podStartTimeout,
				cmp.Or(why, "it is "+string(pod.Status.Phase)+"; check the node's kubelet"))
		}
	}
	return waiting, nil
}

// stuckReason returns why a pod will not become ready on its own, or "" if it still may.
func stuckReason(pod *corev1.Pod) string {
	if t := kube.DiagnosePod(pod); t.IsStuck {
		return t.Message
	}
	return ""
}

// lastWarning returns the last warning Event that explains why pod is not starting, or "".
func (s *Session) lastWarning(ctx context.Context, pod *corev1.Pod) string {
	events, err := s.api.CoreV1().Events(pod.Namespace).List(ctx, metav1.ListOptions{
		FieldSelector: "type=Warning,involvedObject.name=" + pod.Name})
	if err != nil {
		return ""
	}
	for _, e := range slices.Backward(events.Items) {
		if strings.HasPrefix(e.Reason, "Failed") || e.Reason == "NetworkNotReady" {
			return e.Reason + ": " + e.Message
		}
	}
	return ""
}

// readNetworks reads the addresses of the nodes and load balancers, and asks the pods for their interface addresses and
// name server.
func (s *Session) readNetworks(ctx context.Context) error {
	l := &s.layout
	pod, err := s.execProbeClient(ctx, l.nodes[0].objectName(clientPod), probe.Request{})
	if err != nil {
		return err
	}

	l.nameserver = pod.Nameserver
	l.domain = pod.Domain

	for _, node := range l.nodes {
		apiNode, err := s.api.CoreV1().Nodes().Get(ctx, node.name, metav1.GetOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
			return fmt.Errorf("read the node %s: %w", node.name, err)
		}
		node.statusAddrs = nodeAddresses(apiNode)
		if name := node.objectName(hostPod); l.skipReasons[name] == "" {
			host, err := s.execProbeClient(ctx, name, probe.Request{})
			if err != nil {
				return err
			}
			node.interfaceAddrs = host.InterfaceAddrs
		}
	}

	_, _, err = s.readAddresses(ctx)
	return err
}

// nodeAddresses returns the addresses in the status of a Node, the internal ones first.
func nodeAddresses(n *corev1.Node) []netip.Addr {
	var texts []string
	for _, kind := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		for _, a := range n.Status.Addresses {
			if a.Type == kind && !slices.Contains(texts, a.Address) {
				texts = append(texts, a.Address)
			}
		}
	}
	return parseAddrs(texts)
}
