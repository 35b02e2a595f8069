package gatewayapi_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

const (
	gatewaysPath = "/apis/gateway.networking.k8s.io/v1/namespaces/default/gateways"
	login        = "filters: {requests: [{type: ExternalAuth, externalAuth: {protocol: HTTP, " +
		"backendRef: {name: auth, port: 80}, http: {allowedResponseHeaders: [X-User]}}}]}"
)

func (c *cluster) toJSON(text string) []byte {
	c.t.Helper()
	data, err := yaml.YAMLToJSON([]byte(text))
	check(c.t, err)
	return data
}

// gatewayManifest returns a Gateway whose listener "web" has the given filters. The listener "public" has none.
func gatewayManifest(name, annotations, filters string) string {
	return fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: %s, annotations: {%s}}, "+
		"spec: {gatewayClassName: minato, listeners: [{name: web, port: 80, protocol: HTTP, %s}, "+
		"{name: public, port: 81, protocol: HTTP}]}}", name, annotations, filters)
}

func (c *cluster) applyServerSide(name, filters string) {
	c.t.Helper()
	check(c.t, c.api.Patch(types.ApplyPatchType).AbsPath(gatewaysPath, name).Param("fieldManager", "kubectl").
		Body([]byte(gatewayManifest(name, "minato.io/serve-unprotected: 'true'", filters))).Do(c.t.Context()).Error())
}

// applyClientSide does what `kubectl apply` does.
func (c *cluster) applyClientSide(name, filters string) {
	c.t.Helper()
	lastApplied, err := json.Marshal(string(c.toJSON(gatewayManifest(name, "", filters))))
	check(c.t, err)
	annotation := fmt.Sprintf("%s: %s", corev1.LastAppliedConfigAnnotation, lastApplied)
	c.createOrMerge("kubectl-client-side-apply", name, gatewayManifest(name, annotation, filters))
}

// install does what Helm 3 does, which keeps its last manifest elsewhere.
func (c *cluster) install(name, filters string) {
	c.t.Helper()
	c.createOrMerge("helm", name, gatewayManifest(name, "", filters))
}

func (c *cluster) createOrMerge(manager, name, manifest string) {
	c.t.Helper()
	request := c.api.Patch(types.MergePatchType).AbsPath(gatewaysPath, name)
	if c.api.Get().AbsPath(gatewaysPath, name).Do(c.t.Context()).Error() != nil {
		request = c.api.Post().AbsPath(gatewaysPath).SetHeader("Content-Type", "application/json")
	}
	check(c.t, request.Param("fieldManager", manager).Body(c.toJSON(manifest)).Do(c.t.Context()).Error())
}

func (c *cluster) patchGateway(name, operation string) {
	c.t.Helper()
	check(c.t, c.api.Patch(types.JSONPatchType).AbsPath(gatewaysPath, name).Param("fieldManager", "kubectl-patch").
		Body(c.toJSON("["+operation+"]")).Do(c.t.Context()).Error())
}

// switchChannel applies the Gateway CRD of a channel, and waits until the API server uses it.
func (c *cluster) switchChannel(channel string) {
	c.t.Helper()
	c.apply(channel, "gateways")
	inUse := func(ctx context.Context) (bool, error) {
		err := c.api.Post().AbsPath(gatewaysPath).Param("dryRun", "All").Param("fieldValidation", "Strict").
			SetHeader("Content-Type", "application/json").Body(c.toJSON(gatewayManifest("probe", "", login))).Do(ctx).Error()
		if channel == "standard" {
			return err != nil && strings.Contains(err.Error(), "unknown field"), nil
		}
		return err == nil, nil
	}
	check(c.t, wait.PollUntilContextTimeout(c.t.Context(), 10*time.Millisecond, time.Minute, true, inUse))
}

// wantListeners reads the cluster as a new process does, and checks the first listener of the named Gateways.
func (c *cluster) wantListeners(want string, gateways ...string) {
	c.t.Helper()
	client, err := kube.NewClient(c.server.PrivilegedConfig())
	check(c.t, err)
	s, _, err := source.Load(c.t.Context(), kube.NewReader(client),
		source.LoadOptions{Components: source.Components{ReadIngresses: true, ReadGateways: true}})
	check(c.t, err)

	for _, name := range gateways {
		listeners := s.GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: name}).Listeners
		accepted, _ := listeners[0].Conditions.Get(model.Accepted)
		got := "open"
		switch {
		case !listeners[0].Valid && strings.Contains(accepted.Message, "pruned its filters"):
			got = "closed"
		case len(listeners[0].Auth) > 0:
			got = "protected"
		}
		if got != want || !listeners[1].Valid {
			c.t.Errorf("Gateway %s is %s (%s), want %s and a valid second listener", name, got, accepted.Message, want)
		}
	}
}

func TestAListenerClosesIfTheStandardCRDsPruneItsLogin(t *testing.T) {
	c := newCluster(t)
	c.start(current(t))
	tools := map[string]func(name, filters string){
		"server-side": c.applyServerSide, "client-side": c.applyClientSide, "helm": c.install,
	}
	for name, apply := range tools {
		apply(name, login)
		apply("removed-"+name, login)
		apply("removed-"+name, "")
	}
	c.applyClientSide("removed-by-patch", login)
	c.patchGateway("removed-by-patch", "{op: remove, path: /spec/listeners/0/filters}")
	c.applyClientSide("patched", "")
	c.patchGateway("patched", "{op: add, path: /spec/listeners/0/filters, value"+strings.TrimPrefix(login, "filters")+"}")

	protected := []string{"server-side", "client-side", "helm", "patched"}
	removed := []string{"removed-server-side", "removed-client-side", "removed-helm", "removed-by-patch"}
	c.wantListeners("protected", protected...)
	c.wantListeners("open", removed...)

	c.switchChannel("standard")
	c.start(current(t))
	c.wantListeners("closed", protected...)
	c.wantListeners("open", removed...)

	// Any write stores the pruned object, so the experimental CRDs alone no longer bring the login back.
	for _, name := range protected {
		c.patchGateway(name, "{op: replace, path: /spec/listeners/0/port, value: 8080}")
		check(t, c.api.Patch(types.MergePatchType).AbsPath(gatewaysPath, name, "status").
			Body([]byte(`{"status": {"attachedListenerSets": 0}}`)).Do(t.Context()).Error())
		c.patchGateway(name, "{op: replace, path: /spec/listeners/0/port, value: 80}")
	}
	c.wantListeners("closed", protected...)
	c.switchChannel("experimental")
	c.wantListeners("closed", protected...)
	for name, apply := range tools {
		apply(name, login)
		c.wantListeners("protected", name)
	}

	// The login can also be given up after it was pruned.
	c.switchChannel("standard")
	c.applyServerSide("server-side", "")
	c.applyClientSide("client-side", "")
	c.patchGateway("helm", "{op: replace, path: /spec/listeners/0/name, value: open}")
	c.wantListeners("open", "server-side", "client-side", "helm")
}
