package incluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/apimachinery/pkg/util/validation"

	"minato/internal/inspect/liveprobe"
	"minato/internal/sys/wake"
)

const (
	requestTimeout   = 20 * time.Second
	runTimeout       = 2 * time.Minute // for pulling the image and running the command
	pollInterval     = 300 * time.Millisecond
	maxOutputBytes   = 1 << 20
	probeImageAdvice = "use --probe-image to name an image with busybox that the cluster can pull"
)

// newContainer returns a container that runs argv and satisfies the "restricted" Pod Security level.
func (p *prober) newContainer(argv []string) corev1.Container {
	argv = slices.Clone(argv)
	for i := range argv { // escape "$", because the kubelet would expand $(NAME)
		argv[i] = strings.ReplaceAll(argv[i], "$", "$$")
	}

	return corev1.Container{
		Name:            "minato-probe-" + rand.String(5),
		Image:           p.currentImage(),
		ImagePullPolicy: corev1.PullIfNotPresent,
		Command:         argv,
		SecurityContext: &corev1.SecurityContext{
			RunAsNonRoot:             new(true),
			RunAsUser:                new(int64(65532)),
			RunAsGroup:               new(int64(65532)),
			AllowPrivilegeEscalation: new(false),
			ReadOnlyRootFilesystem:   new(true),
			Capabilities:             &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
			SeccompProfile:           &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
	}
}

// newTemporaryPod returns a pod that runs argv in place of the client. It is used if the client is a node, or an
// unspecified pod of a namespace.
func (p *prober) newTemporaryPod(argv []string) *corev1.Pod {
	c := p.newContainer(argv)
	limits := corev1.ResourceList{
		corev1.ResourceCPU:    resource.MustParse("200m"),
		corev1.ResourceMemory: resource.MustParse("64Mi"),
	}

	// A ResourceQuota requires both limits and requests. Zero requests fit even on a full node.
	c.Resources = corev1.ResourceRequirements{
		Limits:   limits,
		Requests: corev1.ResourceList{corev1.ResourceCPU: {}, corev1.ResourceMemory: {}},
	}

	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name:      c.Name,
			Namespace: cmp.Or(p.from.Namespace, p.Namespace, "default"),
			// Disable sidecar injection, because a pod with a sidecar would never complete.
			Labels:      map[string]string{"minato.io/probe": "true", "sidecar.istio.io/inject": "false"},
			Annotations: map[string]string{"linkerd.io/inject": "disabled"},
		},
		Spec: corev1.PodSpec{
			NodeName:                      p.from.Node,
			Tolerations:                   []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			RestartPolicy:                 corev1.RestartPolicyNever,
			Containers:                    []corev1.Container{c},
			AutomountServiceAccountToken:  new(false),
			EnableServiceLinks:            new(false),
			TerminationGracePeriodSeconds: new(int64(1)),
			ActiveDeadlineSeconds:         new(int64(runTimeout.Seconds())),
		},
	}
	if p.from.Kind == "node" {
		pod.Spec.HostNetwork = true
		pod.Spec.DNSPolicy = corev1.DNSDefault
	}

	// If the account cannot list nodes, the node name is a placeholder and not a valid name. Let the scheduler choose.
	if len(validation.IsDNS1123Subdomain(p.from.Node)) > 0 {
		pod.Spec.NodeName = ""
		pod.Spec.Tolerations = nil
		pod.Spec.NodeSelector = map[string]string{corev1.LabelOSStable: "linux"}
	}
	return pod
}

// runInTemporaryPod creates pod, waits for it to complete and returns its output. It deletes the pod afterwards, even
// if ctx is canceled.
func (p *prober) runInTemporaryPod(ctx context.Context, pod *corev1.Pod, purpose string) (output string, err error) {
	if err := p.checkPermissions(ctx, pod, "create pods", "get pods", "get pods/log", "delete pods"); err != nil {
		return "", err
	}

	pods := p.api.CoreV1().Pods(pod.Namespace)
	where := "on "
	if pod.Spec.HostNetwork {
		where = "in the network of "
	}

	p.Notify(fmt.Sprintf("will create pod %s/%s (image %s) %s%s, and delete it afterwards; it will %s", pod.Namespace,
		pod.Name, p.currentImage(), where, cmp.Or(pod.Spec.NodeName, "any node"), purpose))

	// Let the create request finish even if ctx is canceled. Otherwise it could overtake the delete and leave a pod
	// behind.
	createCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()

	_, err = pods.Create(createCtx, pod, metav1.CreateOptions{})
	if apierrors.IsForbidden(err) && pod.Spec.HostNetwork {
		return "", fmt.Errorf("create a pod in the node's network: %w; choose a namespace that allows it with -n", err)
	}
	rejected := apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsNotFound(err) ||
		apierrors.IsAlreadyExists(err)
	if rejected {
		return "", fmt.Errorf("create a pod: %w", err)
	}

	// Delete the pod even if Create failed in another way, such as a timeout, because the pod may exist anyway.
	defer func() {
		deleteCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		if err := pods.Delete(deleteCtx, pod.Name, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
			p.Notify(fmt.Sprintf("could not delete the pod (%v); run `kubectl -n %s delete pod %s`",
				err, pod.Namespace, pod.Name))
		}
	}()

	if err != nil {
		return "", fmt.Errorf("create a pod: %w", err)
	}
	return p.waitForOutput(ctx, pod, pod.Name)
}

// runInEphemeralContainer runs argv in a new ephemeral container of pod, and returns its output.
func (p *prober) runInEphemeralContainer(
	ctx context.Context, pod *corev1.Pod, purpose string, argv []string,
) (string, error) {
	if err := p.checkPermissions(ctx, pod, "patch pods/ephemeralcontainers", "get pods/log"); err != nil {
		return "", err
	}

	c := p.newContainer(argv)
	p.Notify(fmt.Sprintf("will add the ephemeral container %s (image %s) to pod %s/%s; it will %s. "+
		"It ends by itself, but stays listed in the pod", c.Name, c.Image, pod.Namespace, pod.Name, purpose))

	patch, err := json.Marshal(map[string]map[string][]corev1.Container{"spec": {"ephemeralContainers": {c}}})
	if err != nil {
		return "", err
	}

	patchCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	pods := p.api.CoreV1().Pods(pod.Namespace)
	_, err = pods.Patch(patchCtx, pod.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{},
		"ephemeralcontainers")
	if err != nil {
		return "", fmt.Errorf("add an ephemeral container to pod %s/%s: %w", pod.Namespace, pod.Name, err)
	}
	return p.waitForOutput(ctx, pod, c.Name)
}

// checkPermissions verifies permissions such as "get pods/log" before anything is created. If the access review itself
// fails, it assumes that the permission is granted.
func (p *prober) checkPermissions(ctx context.Context, pod *corev1.Pod, permissions ...string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	var missing []string
	for _, permission := range permissions {
		verb, path, _ := strings.Cut(permission, " ")
		kind, subresource, _ := strings.Cut(path, "/")
		attributes := &authorizationv1.ResourceAttributes{
			Namespace:   pod.Namespace,
			Name:        pod.Name,
			Verb:        verb,
			Resource:    kind,
			Subresource: subresource,
		}
		request := &authorizationv1.SelfSubjectAccessReview{
			Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: attributes},
		}

		review, err := p.api.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx, request, metav1.CreateOptions{})
		if err == nil && !review.Status.Allowed {
			missing = append(missing, permission)
		}
	}

	if len(missing) > 0 {
		return fmt.Errorf("your account needs these rights in namespace %s: %s", pod.Namespace, strings.Join(missing, ", "))
	}
	return ctx.Err()
}

// waitForOutput waits until a container has exited, and returns its log.
func (p *prober) waitForOutput(ctx context.Context, pod *corev1.Pod, container string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()

	pods := p.api.CoreV1().Pods(pod.Namespace)
	state := "its node has not started it"
	notifyAt := time.Now().Add(requestTimeout)
	for {
		// If the container is slow, tell the user once what it is waiting for.
		if !notifyAt.IsZero() && time.Now().After(notifyAt) {
			p.Notify("waiting for container " + container + ": " + state)
			notifyAt = time.Time{}
		}

		current, err := pods.Get(ctx, pod.Name, metav1.GetOptions{})
		// An error caused by the timeout is reported below, together with the container's state.
		if err != nil && ctx.Err() == nil {
			return "", fmt.Errorf("wait for the probe: %w", err)
		}
		if err == nil {
			ended, err := hasContainerSucceeded(current, container, &state)
			if err != nil {
				return "", err
			}
			if ended {
				break
			}
		}

		if wake.Sleep(ctx, pollInterval) != nil {
			return "", fmt.Errorf("container %s has not ended after %s: %s", container, runTimeout, state)
		}
	}

	options := &corev1.PodLogOptions{Container: container, LimitBytes: new(int64(maxOutputBytes))}
	log, err := pods.GetLogs(pod.Name, options).DoRaw(ctx)
	if err != nil {
		return "", fmt.Errorf("read the log of container %s: %w", container, err)
	}
	return string(log), nil
}

// hasContainerSucceeded reports whether a container has exited successfully, and returns an error if it never will.
// While the container is starting or running, it writes a description to state.
func hasContainerSucceeded(pod *corev1.Pod, container string, state *string) (ended bool, err error) {
	for _, c := range slices.Concat(pod.Status.ContainerStatuses, pod.Status.EphemeralContainerStatuses) {
		terminated := c.State.Terminated
		waiting := c.State.Waiting
		switch {
		case c.Name != container:
		case terminated != nil && terminated.ExitCode == 0:
			return true, nil
		case terminated != nil:
			return false, imageError(fmt.Sprintf("the image %s ended with exit code %d: %s", c.Image, terminated.ExitCode,
				liveprobe.StripControlChars(cmp.Or(terminated.Message, terminated.Reason))))
		case waiting == nil:
			*state = "it still runs"
		case waiting.Reason == "" || waiting.Reason == "ContainerCreating" || waiting.Reason == "PodInitializing":
			*state = "it is still being created; `kubectl describe pod` shows why"
		default:
			return false, imageError(fmt.Sprintf("the image %s does not start: %s: %s", c.Image, waiting.Reason,
				liveprobe.StripControlChars(waiting.Message)))
		}
	}

	if pod.Status.Phase == corev1.PodFailed {
		return false, errors.New("the pod has failed: " +
			liveprobe.StripControlChars(pod.Status.Reason+": "+pod.Status.Message))
	}
	return false, nil
}
