// Policies enforces NetworkPolicies on a node with the engine of kube-router, as k3s does. It knows only IPv4.
//
//	policies KUBECONFIG SERVICE-CIDR
package main

import (
	"log"
	"os"
	"sync"

	"github.com/cloudnativelabs/kube-router/v2/pkg/controllers/netpol"
	"github.com/cloudnativelabs/kube-router/v2/pkg/healthcheck"
	"github.com/cloudnativelabs/kube-router/v2/pkg/options"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

func main() {
	config, err := clientcmd.BuildConfigFromFlags("", os.Args[1])
	check(err)
	client := kubernetes.NewForConfigOrDie(config)
	settings := options.NewKubeRouterConfig()
	settings.EnableIPv4, settings.ClusterIPCIDRs, settings.NodePortRange = true, os.Args[2:], "30000-32767"

	factory, never := informers.NewSharedInformerFactory(client, 0), make(chan struct{})
	pods, namespaces := factory.Core().V1().Pods().Informer(), factory.Core().V1().Namespaces().Informer()
	policies := factory.Networking().V1().NetworkPolicies().Informer()
	factory.Start(never)
	factory.WaitForCacheSync(never)

	tables, sets, err := netpol.NewIPTablesHandlers(settings)
	check(err)
	engine, err := netpol.NewNetworkPolicyController(client, settings, pods, policies, namespaces, new(sync.Mutex),
		tables, sets)
	check(err)
	pods.AddEventHandler(engine.PodEventHandler)
	namespaces.AddEventHandler(engine.NamespaceEventHandler)
	policies.AddEventHandler(engine.NetworkPolicyEventHandler)

	heartbeats := make(chan *healthcheck.ControllerHeartbeat)
	go func() {
		for range heartbeats {
		}
	}()
	var running sync.WaitGroup
	running.Add(1)
	engine.Run(heartbeats, never, &running)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
