package gatewayapi_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset"
	crdclient "k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset/typed/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/gateway-api/pkg/consts"

	"minato/internal/cluster/apiserver"
	"minato/internal/cluster/gatewayapi"
	"minato/internal/cluster/gatewayapi/bundle"
	"minato/internal/model"
	"minato/test/kit/apiservertest"
)

const (
	classPath  = "/apis/gateway.networking.k8s.io/v1/gatewayclasses/minato"
	routesPath = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes"
	allKinds   = "backendtlspolicies gatewayclasses gateways grpcroutes httproutes listenersets referencegrants " +
		"tcproutes tlsroutes udproutes"
)

// cluster is an API that a test starts again and again on the same state.
type cluster struct {
	t       *testing.T
	dir     string
	server  *apiserver.Server
	api     rest.Interface
	crds    crdclient.CustomResourceDefinitionInterface
	notices string // of the last start
}

func newCluster(t *testing.T) *cluster { return &cluster{t: t, dir: t.TempDir()} }

func (c *cluster) start(i gatewayapi.Installer) {
	c.t.Helper()
	c.notices, i.Notify = "", func(text string) { c.notices += text }
	c.startWith(i.Seed)
}

func (c *cluster) startWith(seed func(ctx context.Context, kv clientv3.KV, prefix string) error) {
	c.t.Helper()
	if c.server != nil {
		check(c.t, c.server.Stop())
	}
	cfg := apiservertest.Config(c.t, c.dir)
	cfg.Seed = seed
	c.server = apiservertest.StartWithConfig(c.t, cfg)
	client := apiextensions.NewForConfigOrDie(c.server.PrivilegedConfig())
	c.api, c.crds = client.Discovery().RESTClient(), client.ApiextensionsV1().CustomResourceDefinitions()
}

// definitions returns the CRDs by their plurals.
func (c *cluster) definitions() map[string]apiextensionsv1.CustomResourceDefinition {
	c.t.Helper()
	list, err := c.crds.List(c.t.Context(), metav1.ListOptions{})
	check(c.t, err)
	all := map[string]apiextensionsv1.CustomResourceDefinition{}
	for _, crd := range list.Items {
		all[crd.Spec.Names.Plural] = crd
	}
	return all
}

func (c *cluster) wantKinds(want string) {
	c.t.Helper()
	if got := strings.Join(slices.Sorted(maps.Keys(c.definitions())), " "); got != want {
		c.t.Fatalf("the cluster has the CRDs %q, want %q", got, want)
	}
}

func (c *cluster) hasClass() bool {
	body, _ := c.api.Get().AbsPath(classPath).DoRaw(c.t.Context())
	return bytes.Contains(body, []byte(`"controllerName":"minato.io/gateway"`))
}

// apply does what `kubectl apply --server-side` does with a CRD of upstream.
func (c *cluster) apply(channel, plural string) {
	c.t.Helper()
	dir, err := bundle.ChannelDir(channel)
	check(c.t, err)
	manifest, err := os.ReadFile(filepath.Join(dir, model.GatewayGroup+"_"+plural+".yaml"))
	check(c.t, err)
	_, err = c.crds.Patch(c.t.Context(), plural+"."+model.GatewayGroup, types.ApplyPatchType, manifest,
		metav1.PatchOptions{FieldManager: "kubectl"})
	check(c.t, err)
}

func (c *cluster) patch(plural, patch string) {
	c.t.Helper()
	_, err := c.crds.Patch(c.t.Context(), plural+"."+model.GatewayGroup, types.MergePatchType, []byte(patch),
		metav1.PatchOptions{FieldManager: "kubectl-edit"})
	check(c.t, err)
}

func (c *cluster) createRoute(spec string) error {
	return c.api.Patch(types.ApplyPatchType).AbsPath(routesPath, "web").Param("fieldManager", "kubectl").
		Body([]byte("{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web}, spec: " +
			spec + "}")).Do(c.t.Context()).Error()
}

// current is the Installer of `make build`.
func current(t *testing.T) gatewayapi.Installer {
	t.Helper()
	return installerOf(t, bundle.ChannelDir)
}

func installerOf(t *testing.T, channelDir func(channel string) (string, error)) gatewayapi.Installer {
	t.Helper()
	dir, err := channelDir("experimental")
	check(t, err)
	packed, err := bundle.Pack(dir)
	check(t, err)
	return gatewayapi.Installer{Bundle: packed}
}

// earlier is the Installer of a release with the Gateway API v1.0.0. Its CRDs differ by the pairs of replacements.
func earlier(t *testing.T, replacements ...string) gatewayapi.Installer {
	t.Helper()
	r, err := gzip.NewReader(bytes.NewReader(current(t).Bundle))
	check(t, err)
	text, err := io.ReadAll(r)
	check(t, err)
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err = strings.NewReplacer(append(replacements, consts.BundleVersion, "v1.0.0")...).WriteString(w, string(text))
	check(t, err)
	check(t, w.Close())
	return gatewayapi.Installer{Bundle: packed.Bytes()}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
