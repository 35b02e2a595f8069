//go:build linux

package kubelet_test

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/netns"
)

// serveFailingRegistry imitates Docker Hub, with tokens for the password "canary". The name of a repository says how
// its pulls fail. Only containerd may download manifests, because each download counts against the user's limit.
func serveFailingRegistry(t *testing.T) (host string) {
	store := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	pushes := httptest.NewServer(store)
	defer pushes.Close()
	for _, repository := range []string{"limited", "blocked", "filtered", "owned"} {
		image, _ := random.Image(100, 1)
		tag, _ := name.NewTag(pushes.Listener.Addr().String() + "/" + repository)
		if err := remote.Write(tag, image); err != nil {
			t.Fatal(err)
		}
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, password, _ := r.BasicAuth()
		gets := func(part string) bool { return r.Method == http.MethodGet && strings.Contains(r.URL.Path, part) }
		switch {
		case gets("/token") && password == "canary":
			fmt.Fprint(w, `{"token": "canary"}`)
		case gets("/firewall"):
			http.Error(w, "blocked: "+r.RequestURI, http.StatusForbidden)
		case r.Header.Get("Authorization") != "Bearer canary":
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token",service="hub"`)
			w.WriteHeader(http.StatusUnauthorized)
		case gets("/limited/manifests/"):
			http.Error(w, `{"errors": [{"code": "TOOMANYREQUESTS", "message": "no pulls left"}]}`,
				http.StatusTooManyRequests)
		case gets("/blocked/blobs/"):
			http.Redirect(w, r, "http://127.0.0.2:1/layer?signature=canary", http.StatusTemporaryRedirect)
		case gets("/filtered/blobs/"):
			http.Redirect(w, r, "/firewall?signature=canary", http.StatusTemporaryRedirect)
		case gets("/manifests/") && !strings.HasPrefix(r.UserAgent(), "containerd/"):
			t.Errorf("the diagnosis uses up a pull: %s", r.URL)
		default:
			store.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// addPullSecrets adds the Secrets "right", "copy" and "wrong" for the registry at host.
func (w *world) addPullSecrets(host string) {
	for secret, password := range map[string]string{"right": "canary", "copy": "canary", "wrong": "old-canary"} {
		config := fmt.Appendf(nil, `{"auths": {%q: {"username": "me", "password": %q}}}`, host, password)
		err := w.client.Tracker().Add(&v1.Secret{ObjectMeta: metav1.ObjectMeta{Name: secret, Namespace: namespace},
			Type: v1.SecretTypeDockerConfigJson, Data: map[string][]byte{v1.DockerConfigJsonKey: config}})
		if err != nil {
			w.t.Fatal(err)
		}
	}
}

func TestAPrivateImageNeedsItsPullSecretAlthoughItIsPresent(t *testing.T) {
	w := newWorld(t, netns.NS{})
	host := serveFailingRegistry(t)
	w.addPullSecrets(host)

	const accessible = "already present on machine and can be accessed"
	for _, c := range []struct {
		pod, secret string
		policy      v1.PullPolicy
		want        string
	}{
		{"owner", "right", v1.PullIfNotPresent, "Successfully pulled"},
		{"again", "right", v1.PullNever, accessible},
		{"same-password", "copy", v1.PullIfNotPresent, accessible},
		{"stranger", "none", v1.PullIfNotPresent, "Failed to pull image"},
		{"wrong-password", "wrong", v1.PullIfNotPresent, "401 Unauthorized"},
		{"never-pulls", "none", v1.PullNever, "is not present with pull policy of Never"},
	} {
		w.start() // each pod gets a new kubelet, because the records must survive a restart
		w.create(pod(c.pod, "sleep", func(p *v1.Pod) {
			p.Spec.Containers[0].Image = host + "/owned"
			p.Spec.Containers[0].ImagePullPolicy = c.policy
			p.Spec.ImagePullSecrets = []v1.LocalObjectReference{{Name: c.secret}}
		}))
		w.untilEvent(c.pod, c.want)
		w.delete(c.pod, 0)
		w.untilGone(c.pod)
		w.stop()
	}
}

func TestAFailedPullNamesItsCause(t *testing.T) {
	w := newWorld(t, netns.NS{})
	host := serveFailingRegistry(t)
	w.addPullSecrets(host)
	w.start()
	for podName, c := range map[string]struct{ host, secret, want string }{
		"limited":  {host, "right", host + " answers 429 Too Many Requests: toomanyrequests: no pulls left"},
		"blocked":  {host, "right", "cannot reach 127.0.0.2:1"},
		"filtered": {host, "right", host + " answers 403 Forbidden"},
		"missing":  {host, "right", "not found"},
		"private":  {host, "wrong", "401 Unauthorized"},
		"down":     {"127.0.0.2:1", "right", "connection refused"},
	} {
		w.create(pod(podName, "sleep", func(p *v1.Pod) {
			p.Spec.Containers[0].Image = c.host + "/" + podName
			p.Spec.ImagePullSecrets = []v1.LocalObjectReference{{Name: c.secret}}
		}))
		w.untilEvent(podName, "Failed to pull image")
		got := strings.Join(w.events(podName), "\n")
		if !strings.Contains(got, c.want) || strings.Contains(got, "canary") ||
			podName != "missing" && strings.Contains(got, "not found") {
			t.Errorf("%s: want %q and no secret, got\n%s", podName, c.want, got)
		}
		w.delete(podName, 0)
		w.untilGone(podName)
	}
}
