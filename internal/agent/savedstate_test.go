package agent

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

const deadServer = `apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: "http://127.0.0.1:1"}}]
contexts: [{name: c, context: {cluster: c}}]
current-context: c
`

// newAgent is an agent without parts, whose snapshot has its Node and the API server at an address.
func newAgent(t *testing.T, node string, server netip.AddrPort) *agent {
	a := &agent{Config: Config{NodeName: "node1", StateDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)},
		snapshotBuilder: source.NewBuilder()}
	port, name := int32(server.Port()), "https"
	a.snapshotBuilder.Update(func(b *source.Batch) {
		b.Nodes.Replace([]*model.Node{source.ConvertNode(apiNode(node))})
		b.Namespaces.Replace([]source.Namespace{{Name: "default"}})
		b.Services.Replace([]*source.ServiceObject{source.ConvertService(&corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "kubernetes"},
			Spec:       corev1.ServiceSpec{ClusterIP: "10.96.0.1", Ports: []corev1.ServicePort{{Name: name, Port: 443}}}})})
		slice, _ := source.ConvertEndpointSlice(&discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4,
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "kubernetes",
				Labels: map[string]string{discoveryv1.LabelServiceName: "kubernetes"}},
			Ports:     []discoveryv1.EndpointPort{{Name: &name, Port: &port}},
			Endpoints: []discoveryv1.Endpoint{{Addresses: []string{server.Addr().String()}}}})
		b.EndpointSlices.Replace([]*source.SliceObject{slice})
	})
	return a
}

func apiNode(addr string) *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}, Status: corev1.NodeStatus{
		Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: addr}}}}
}

func TestTheNextAgentUsesTheAPIServersOfTheLastOne(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte(`{"gitVersion":"v1.36.3"}`))
	}))
	defer api.Close()
	last := newAgent(t, "172.30.0.11", netip.MustParseAddrPort(api.Listener.Addr().String()))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := last.keepStateSaved(ended, model.Node{Name: "node1"}); err != nil {
		t.Fatal(err)
	}

	m, err := readSavedState(last.savedStateFile())
	if err != nil || !slices.Equal(m.Addrs, []netip.Addr{netip.MustParseAddr("172.30.0.11")}) {
		t.Fatalf("remembered: %+v, %v", m, err)
	}
	var servers kube.APIServers
	servers.SetKnownServers(m.Servers)
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	if err := os.WriteFile(kubeconfig, []byte(deadServer), 0o600); err != nil {
		t.Fatal(err)
	}
	client, err := servers.NewClient(kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	if v, err := client.Discovery().ServerVersion(); err != nil || v.GitVersion != "v1.36.3" {
		t.Errorf("the server of the kubeconfig is gone, and the remembered one answers %v, %v", v, err)
	}
}

func TestAnAgentEndsWhenItsNodeHasAnotherAddress(t *testing.T) {
	a := newAgent(t, "172.30.0.11", netip.MustParseAddrPort("172.30.0.10:6443"))
	changed, cancel := a.snapshotBuilder.Subscribe()
	defer cancel()
	self := model.Node{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr("172.30.0.11")}}
	ended := make(chan error, 1)
	go func() { ended <- a.keepStateSaved(t.Context(), self) }()
	a.snapshotBuilder.Update(func(b *source.Batch) {
		b.Nodes.Replace([]*model.Node{source.ConvertNode(apiNode("172.30.0.12"))})
	})
	<-changed
	const want = "the addresses of node node1 have changed from [172.30.0.11] to [172.30.0.12]"
	if err := <-ended; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%v, want %s", err, want)
	}
	if m, err := readSavedState(a.savedStateFile()); err != nil || m.Addrs[0] != netip.MustParseAddr("172.30.0.12") {
		t.Errorf("the next agent starts with %+v, %v", m, err)
	}
}

func TestABrokenMemoryIsAnError(t *testing.T) {
	file := filepath.Join(t.TempDir(), "agent.json")
	if m, err := readSavedState(file); err != nil || len(m.Servers) > 0 {
		t.Errorf("of no file: %+v, %v", m, err)
	}
	if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readSavedState(file); err == nil || !strings.Contains(err.Error(), file) {
		t.Errorf("of a broken file: %v", err)
	}
}
