// Command enforcer runs the engine for NetworkPolicies of `minato up` alone, in its own network namespace. Every pod
// that the API has at the start gets a sandbox, as in `minato up`, where all pods belong to the one process.
//
//	enforcer KUBECONFIG POD-RANGE
package main

import (
	"context"
	"log"
	"log/slog"
	"net/netip"
	"os"

	"minato/internal/apply/status"
	"minato/internal/dataplane/policy/kernel"
	"minato/internal/gather/podlookup"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/run/policies"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/heap"
)

func main() {
	ctx := context.Background()
	account, err := kube.UserConfig(os.Args[1], "")
	if err != nil {
		log.Fatal(err)
	}
	client, err := kube.NewClient(account)
	if err != nil {
		log.Fatal(err)
	}
	events, _ := statuswriter.StartEventRecorder(client)
	snapshots := source.NewBuilder()
	go func() { log.Fatal(kube.Run(ctx, client, snapshots, kube.WatchAll)) }()
	family := kernel.Family{PodCIDR: netip.MustParsePrefix(os.Args[2]), ClusterDNS: netip.MustParseAddr("10.96.0.10")}
	cfg := policies.Config{Mode: netpol.Enforce, LastWriteVersion: func(_, _ string) uint64 { return 0 },
		Nodes: []kernel.Node{{Name: "node1", Families: []kernel.Family{family}}},
		API: statuswriter.API{Client: client, Source: snapshots, Board: new(status.Board), Log: slog.Default(),
			Events: events}}
	for _, p := range (&podlookup.Lookup{Ctx: ctx, Client: client}).PodsInNamespace("") {
		cfg.Sandboxes = append(cfg.Sandboxes, model.Sandbox{ID: p.Name, Addrs: []netip.Addr{p.Addr},
			Pod: model.ObjectName{Namespace: p.Namespace, Name: p.Name}})
	}
	e, err := policies.New(cfg)
	if err != nil {
		log.Fatal(err)
	}
	go func() { log.Fatal(heap.ReleaseWhenIdle(ctx)) }()
	log.Fatal(e.Run(ctx))
}
