//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/util/flowcontrol"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/kubernetes/pkg/credentialprovider"
	"k8s.io/kubernetes/pkg/credentialprovider/secrets"
	"k8s.io/kubernetes/pkg/kubelet/events"
	"k8s.io/kubernetes/pkg/util/parsers"
)

// The waiting reasons of a container without its image (pkg/kubelet/images).
const (
	reasonErrImagePull      = "ErrImagePull"
	reasonImagePullBackOff  = "ImagePullBackOff"
	reasonErrImageNeverPull = "ErrImageNeverPull"
	reasonImageInspectError = "ImageInspectError"
	reasonInvalidImageName  = "InvalidImageName"
)

// pullBackOffStatusDelay is how long a failed pull shows as ErrImagePull before it shows as ImagePullBackOff.
const pullBackOffStatusDelay = 2 * time.Second

// Registries manages the container runtime's registry configuration; see registries.HostsDir.
type Registries interface {
	// Refresh makes the runtime use the current settings.
	Refresh()
	// Diagnose returns the real cause of a pull failure that the runtime reported as "not found".
	Diagnose(ctx context.Context, image string, login authn.Basic, message string) string
}

// imagePuller pulls the images of containers, and delays the next attempt after a failure.
type imagePuller struct {
	client   kubernetes.Interface
	images   internalapi.ImageManagerService
	recorder *recorder
	log      *slog.Logger

	registries Registries // may be nil
	records    pullRecords

	backOff     *flowcontrol.Backoff
	mu          sync.Mutex
	lastFailure map[string]failedPull // keyed by pullKey
}

func newImagePuller(client kubernetes.Interface, images internalapi.ImageManagerService, recorder *recorder,
	log *slog.Logger) *imagePuller {
	return &imagePuller{
		client:      client,
		images:      images,
		recorder:    recorder,
		log:         log,
		backOff:     flowcontrol.NewBackOff(initialBackOff, maxBackOff),
		lastFailure: make(map[string]failedPull),
	}
}

// failedPull is the error of the last pull, and the time of the next attempt.
type failedPull struct {
	message string
	retryAt time.Time
}

// pullKey returns the back-off key of an image.
func pullKey(pod *v1.Pod, image string) string { return string(pod.UID) + "_" + image }

// ensureImage pulls the image of a container if its pull policy says so (EnsureImageExists of pkg/kubelet/images), and
// returns the runtime's ID of the image. An error is a *startError.
func (p *imagePuller) ensureImage(ctx context.Context, pod *v1.Pod, c *v1.Container,
	sandbox *cri.PodSandboxConfig) (string, error) {
	fail := func(event, reason, format string, args ...any) (string, error) {
		message := fmt.Sprintf(format, args...)
		p.recorder.containerEvent(pod, c, v1.EventTypeWarning, event, message)
		return "", &startError{reason: reason, message: message}
	}

	repository, tag, digest, err := parsers.ParseImageName(c.Image)
	if err != nil {
		return fail(events.FailedToInspectImage, reasonInvalidImageName, "Failed to apply default image tag %q: %v",
			c.Image, err)
	}

	// ParseImageName defaults the tag to "latest". Add that tag to a name that has neither a tag nor a digest.
	name := c.Image
	if digest == "" && !strings.HasSuffix(name, ":"+tag) {
		name += ":" + tag
	}
	image := wantedImage{name: name, repository: repository, fullName: repository + ":" + tag}
	if digest != "" {
		image.fullName = repository + "@" + digest
	}
	if c.ImagePullPolicy == v1.PullAlways {
		return p.pullImage(ctx, pod, c, sandbox, image)
	}

	response, err := p.images.ImageStatus(ctx, &cri.ImageSpec{Image: name}, false)
	if err != nil {
		return fail(events.FailedToInspectImage, reasonImageInspectError, "Failed to inspect image %q: %v", name, err)
	}

	isPresent := response.GetImage() != nil
	if isPresent {
		if image.isPrivate, err = p.isPrivate(ctx, pod, image, response.Image.Id); err != nil {
			return "", &startError{reason: reasonErrImagePull, message: err.Error()}
		}
	}

	switch {
	case isPresent && !image.isPrivate:
		p.recorder.containerEvent(pod, c, v1.EventTypeNormal, events.PulledImage,
			fmt.Sprintf("Container image %q already present on machine and can be accessed by the pod", c.Image))
		return response.Image.Id, nil
	case c.ImagePullPolicy == v1.PullNever:
		return fail(events.ErrImageNeverPullPolicy, reasonErrImageNeverPull,
			"Container image %q is not present with pull policy of Never", c.Image)
	}
	return p.pullImage(ctx, pod, c, sandbox, image)
}

// wantedImage is the image of a container.
type wantedImage struct {
	name, repository string
	fullName         string // the same for all spellings of name
	isPrivate        bool   // it is present, but was pulled with a secret that the pod lacks
}

// isPrivate reports whether a pod must pull an image that is present, to prove that it has access to it.
func (p *imagePuller) isPrivate(ctx context.Context, pod *v1.Pod, image wantedImage, id string) (bool, error) {
	granted, isOpen, err := p.records.lookup(ctx, id)
	if isOpen || err != nil {
		return !isOpen, err
	}

	logins, err := p.lookupLogins(ctx, pod, image.repository)
	isGranted := func(grant string) bool { return slices.Contains(granted, grant) }
	hasAccess := func(login pullLogin) bool { return slices.ContainsFunc(grants(login), isGranted) }
	return !slices.ContainsFunc(logins, hasAccess), err
}

// pullAndRecord pulls an image with one login, and records who may use it. An anonymous pull needs a record only to
// open a private image.
func (p *imagePuller) pullAndRecord(
	ctx context.Context, pod *v1.Pod, image wantedImage, login pullLogin, sandbox *cri.PodSandboxConfig,
) (string, error) {
	var auth *cri.AuthConfig
	if login.Source != nil {
		auth = &cri.AuthConfig{
			Username:      login.Username,
			Password:      login.Password,
			Auth:          login.Auth,
			ServerAddress: login.ServerAddress,
			IdentityToken: login.IdentityToken,
			RegistryToken: login.RegistryToken,
		}
	}

	pull := func() (string, error) {
		return p.images.PullImage(ctx, &cri.ImageSpec{Image: image.name}, auth, sandbox)
	}
	if auth == nil && !image.isPrivate {
		return pull()
	}
	return p.records.record(ctx, image.fullName, pod.UID, login, pull)
}

// pullImage pulls an image unless its back-off is still running, and returns the image ID. It tries each matching pull
// secret in turn.
func (p *imagePuller) pullImage(ctx context.Context, pod *v1.Pod, c *v1.Container, sandbox *cri.PodSandboxConfig,
	image wantedImage) (string, error) {
	key := pullKey(pod, c.Image)
	if p.backOff.IsInBackOffSinceUpdate(key, time.Now()) {
		message := fmt.Sprintf("Back-off pulling image %q", c.Image)
		p.recorder.containerEvent(pod, c, v1.EventTypeNormal, events.BackOffPullImage, message)
		last := p.getLastFailure(key)
		if last.message != "" {
			message += ": " + last.message
		}
		return "", &startError{reason: reasonImagePullBackOff, message: message, retryAt: last.retryAt}
	}

	logins, err := p.lookupLogins(ctx, pod, image.repository)
	if err != nil {
		return "", &startError{reason: reasonErrImagePull, message: err.Error()}
	}

	p.recorder.containerEvent(pod, c, v1.EventTypeNormal, events.PullingImage, fmt.Sprintf("Pulling image %q", c.Image))
	if p.registries != nil {
		p.registries.Refresh()
	}

	start := time.Now()
	var ref string
	for _, login := range logins {
		ref, err = p.pullAndRecord(ctx, pod, image, login, sandbox)
		if err == nil {
			break
		}
	}

	if err != nil {
		if ctx.Err() != nil { // the pod is being deleted
			return "", &startError{reason: reasonErrImagePull, message: ctx.Err().Error()}
		}

		message := status.Convert(err).Message()
		if status.Code(err) == codes.NotFound && p.registries != nil {
			// Diagnose with the credentials of the last attempt, which produced err.
			last := logins[len(logins)-1]
			login := authn.Basic{Username: last.Username, Password: last.Password}
			message = p.registries.Diagnose(ctx, image.name, login, message)
		}

		p.recorder.containerEvent(pod, c, v1.EventTypeWarning, events.FailedToPullImage,
			fmt.Sprintf("Failed to pull image %q: %s", c.Image, message))
		p.recordFailure(key, reasonErrImagePull+": "+message)
		// Retry soon. The retry will be refused by the back-off, which changes the pod's status to ImagePullBackOff.
		retryAt := time.Now().Add(pullBackOffStatusDelay)
		return "", &startError{reason: reasonErrImagePull, message: message, retryAt: retryAt}
	}

	took := time.Since(start).Truncate(time.Millisecond)
	response, _ := p.images.ImageStatus(ctx, &cri.ImageSpec{Image: ref}, false) // only for the size in the Event
	p.recorder.containerEvent(pod, c, v1.EventTypeNormal, events.PulledImage,
		fmt.Sprintf("Successfully pulled image %q in %v (%v including waiting). Image size: %v bytes.", c.Image, took, took,
			response.GetImage().GetSize()))
	p.recordSuccess(key)
	return ref, nil
}

// lookupLogins returns the logins to try for a repository, from the pod's imagePullSecrets. If none match, it returns
// the anonymous login.
func (p *imagePuller) lookupLogins(ctx context.Context, pod *v1.Pod, repository string) ([]pullLogin, error) {
	var pullSecrets []v1.Secret
	for _, ref := range pod.Spec.ImagePullSecrets {
		secret, err := p.client.CoreV1().Secrets(pod.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			p.log.Warn("the image pull secret does not exist", "pod", formatPod(pod), "secret", ref.Name)
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("image pull secret %s: %w", ref.Name, err)
		}
		pullSecrets = append(pullSecrets, *secret)
	}

	keyring, err := secrets.MakeDockerKeyring(pullSecrets, credentialprovider.UnionDockerKeyring{})
	if err != nil {
		return nil, fmt.Errorf("image pull secrets: %w", err)
	}

	logins, _ := keyring.Lookup(repository)
	if len(logins) == 0 {
		return []pullLogin{{}}, nil
	}
	return logins, nil
}

// readImageUser returns the user that an image is configured with.
func (p *imagePuller) readImageUser(ctx context.Context, ref string) (imageUser, error) {
	response, err := p.images.ImageStatus(ctx, &cri.ImageSpec{Image: ref}, false)
	if err != nil {
		return imageUser{}, err
	}

	image := response.GetImage()
	switch {
	case image == nil:
		return imageUser{}, errors.New("the image was removed")
	case image.Uid != nil:
		uid := image.Uid.Value
		return imageUser{uid: &uid}, nil
	}
	return imageUser{name: image.Username}, nil
}

func (p *imagePuller) getLastFailure(key string) failedPull {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastFailure[key]
}

// recordFailure stores the error of a pull and extends its back-off.
func (p *imagePuller) recordFailure(key, message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.backOff.Next(key, now)
	p.lastFailure[key] = failedPull{message, now.Add(p.backOff.Get(key))}
}

func (p *imagePuller) recordSuccess(key string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lastFailure, key)
	p.backOff.GC()
}

// resetBackOff lets the next pull of an image proceed at once.
func (p *imagePuller) resetBackOff(key string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lastFailure, key)
	p.backOff.DeleteEntry(key)
}
