package main

import (
	"flag"

	"minato/internal/agent"
	"minato/internal/source/metallb"
)

// addLoadBalancerFlags defines the flags of the loadbalancer component.
func addLoadBalancerFlags(fs *flag.FlagSet, cfg *agent.Config) {
	fs.Func("pool-namespace", "`namespace` of the address pools, and of MetalLB while it runs; default: "+
		metallb.PoolConfigNamespace, cfg.LoadBalancerDefaults.SetPoolNamespace)
	fs.Func("load-balancer-class", "serve only the Services whose spec.loadBalancerClass is this `class`; default: "+
		"those without a class, and minato.io/lb", cfg.LoadBalancerDefaults.SetClass)
	fs.BoolVar(&cfg.MetalLBMetrics, "metallb-metrics", false, "also export metrics with the names of MetalLB")
}
