package remote

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// standardService is that of ingress-nginx's own manifests. Its ConfigMap has the same name.
var standardService = model.ServiceName{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"}

// forwardingFlags replace the keys by which ingress-nginx learns the address of a client from a proxy in front.
var forwardingFlags = map[string]string{
	"use-forwarded-headers": "--trusted-proxies", "enable-real-ip": "--trusted-proxies",
	"use-proxy-protocol": "--proxy-protocol",
}

// controllerNotes says which ConfigMap each class has, and what becomes of its keys.
func controllerNotes(s *model.Snapshot) (notes []string) {
	byClass := map[string]*model.Controller{}
	for i := range s.Ingresses() {
		byClass[i.Class] = i.Controller
	}
	if len(byClass) > 1 {
		notes = append(notes, "minato serves all its classes at the same addresses; if only an internal address protects "+
			"a class, give its Ingresses a list of allowed addresses before you take it over")
	}
	for _, class := range slices.Sorted(maps.Keys(byClass)) {
		c := byClass[class]
		if c == nil || c.ConfigMap == (model.ObjectName{}) {
			notes = append(notes, fmt.Sprintf("class %q has no known ConfigMap of ingress-nginx; if its controller has one, "+
				"name it with --take-over-configmap, here and when you start minato", class))
			continue
		}
		notes = append(notes, fmt.Sprintf("class %q has ConfigMap %s", class, c.ConfigMap))
		if len(c.Protecting) > 0 {
			notes = append(notes, fmt.Sprintf("keep ConfigMap %s when you remove ingress-nginx, because these keys protect "+
				"Ingresses: %s", c.ConfigMap, strings.Join(c.Protecting, ", ")))
		}
		for _, key := range c.Forwarding {
			notes = append(notes, fmt.Sprintf("%s of ConfigMap %s has no effect; start minato with %s, and the addresses of "+
				"the proxies in front", key, c.ConfigMap, forwardingFlags[key]))
		}
		if len(c.Ignored) > 0 {
			notes = append(notes, fmt.Sprintf("these keys of ConfigMap %s have no effect: %s", c.ConfigMap,
				strings.Join(c.Ignored, ", ")))
		}
	}
	return notes
}

// missedConfigMaps reports the ConfigMaps of running controllers that protect Ingresses, and that no class would get.
func missedConfigMaps(s *model.Snapshot, running []*model.Controller) (problems []string) {
	found := map[model.ObjectName]bool{}
	for i := range s.Ingresses() {
		if i.Controller != nil {
			found[i.Controller.ConfigMap] = true
		}
	}
	for _, c := range running {
		if !found[c.ConfigMap] && len(c.Protecting) > 0 {
			problems = append(problems, fmt.Sprintf("a pod of ingress-nginx takes protection (%s) from a ConfigMap that minato "+
				"would not use; if it serves this class, add --take-over-configmap CLASS=%s, here and when you start minato",
				strings.Join(c.Protecting, ", "), c.ConfigMap))
		}
	}
	return problems
}

// controllerProblems lists the protection of an Ingress that depends on more than its class being taken over.
func controllerProblems(s *model.Snapshot, i *model.Ingress) (problems []string) {
	front := standardService
	if c := i.Controller; c != nil && c.ConfigMap != (model.ObjectName{}) {
		front = c.ConfigMap
		a := i.Policy.Access
		if len(c.Forwarding) > 0 && (i.Policy.Limits != nil || a != nil && len(a.Allow)+len(a.Deny) > 0) {
			key := c.Forwarding[0]
			problems = append(problems, fmt.Sprintf("its lists of addresses and its limits see the proxy in front and not the "+
				"client, because %s of ConfigMap %s has no effect; start minato with %s", key, c.ConfigMap,
				forwardingFlags[key]))
		}
	}
	if svc := s.Service(front); svc != nil && len(svc.SourceRanges) > 0 {
		own := s.Service(model.IngressService)
		if own == nil || len(own.SourceRanges) == 0 || !model.Covers(svc.SourceRanges, own.SourceRanges) {
			problems = append(problems, fmt.Sprintf("loadBalancerSourceRanges of Service %s do not protect minato; give "+
				"Service kube-system/minato-ingress the same ones", front))
		}
	}
	return problems
}
