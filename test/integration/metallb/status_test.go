package metallb_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/apply/status"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/metallbstatus"
	"minato/test/kit/poll"
)

func TestTheStatusOfAServiceNamesItsNodesAndPeers(t *testing.T) {
	m := startMetalLB(t)
	m.put(t, "v1beta1", "IPAddressPool", "both", "{addresses: [203.0.113.0/24]}")
	m.put(t, "v1beta1", "L2Advertisement", "all", "{interfaces: [eth1]}")
	m.put(t, "v1beta1", "BGPAdvertisement", "all", "{}")
	m.put(t, "v1beta2", "BGPPeer", "tor", "{myASN: 64512, peerASN: 64513, peerAddress: 192.0.2.1}")
	for _, text := range []string{
		`{apiVersion: v1, kind: Node, metadata: {name: node1},
			status: {addresses: [{type: InternalIP, address: 192.0.2.11}], conditions: [{type: Ready, status: "True"}]}}`,
		`{apiVersion: v1, kind: Service, metadata: {namespace: default, name: web},
			spec: {type: LoadBalancer, ports: [{port: 80}]}}`,
		`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
			metadata: {namespace: default, name: web, labels: {kubernetes.io/service-name: web}},
			endpoints: [{addresses: [10.244.0.2]}]}`,
	} {
		o := object(t, text)
		resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
		_, err := m.custom.Resource(resource).Namespace(o.GetNamespace()).Create(t.Context(), o, metav1.CreateOptions{})
		if err != nil {
			t.Fatal(err)
		}
	}
	w := metallbstatus.New(metallbstatus.Config{Namespace: m.namespace, RetryDelay: 10 * time.Millisecond,
		API: statuswriter.API{Client: m.agent, Source: m.builder, Board: new(status.Board),
			Log: slog.New(slog.NewTextHandler(t.Output(), nil))}})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = w.Run(ctx) })
	defer func() { cancel(); running.Wait() }()

	expect := func(plural, want string) {
		t.Helper()
		poll.Until(t, plural+" with "+want, func() bool {
			list, err := m.custom.Resource(kube.MetalLBResource(plural)).Namespace(m.namespace).List(ctx, metav1.ListOptions{
				LabelSelector: "metallb.io/node=node1,metallb.io/service-name=web,metallb.io/service-namespace=default"})
			if err != nil {
				t.Log(err)
				return false
			}
			var got []string
			for _, o := range list.Items {
				got = append(got, fmt.Sprint(o.Object["status"]))
			}
			return strings.Join(got, " ") == want
		})
	}
	const web = "serviceName:web serviceNamespace:default]"
	expect("servicel2statuses", "map[interfaces:[map[name:eth1]] node:node1 "+web)
	expect("servicebgpstatuses", "map[node:node1 peers:[tor] "+web)
	m.put(t, "v1beta1", "L2Advertisement", "all", "{interfaces: []}")
	expect("servicel2statuses", "map[node:node1 "+web)
	if err := m.CoreV1().Services("default").Delete(ctx, "web", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	expect("servicel2statuses", "")
	expect("servicebgpstatuses", "")
}
