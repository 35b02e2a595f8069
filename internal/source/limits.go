package source

import (
	"cmp"
	"encoding/pem"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
	"minato/internal/text/regexsize"
)

// The API limits only the size of an object. But the work grows with products of its lists, so that an object of 1 MB
// could take all memory, or hours. No guard would catch that.
const (
	maxFrontends    = 200_000   // of a Service
	maxSourceRanges = 1_000_000 // of a Service, counted for each frontend of its load balancer
	maxBackends     = 100_000   // of an EndpointSlice
	maxHosts        = 10_000    // of an Ingress
	maxAliases      = 1_000     // of an Ingress
	maxRoutes       = 50_000    // of an Ingress
	maxRegexSize    = regexsize.Max
	maxKeySize      = 10_000 // bytes; enough for RSA with 16,384 bits
)

// CheckSize returns an error if reading and planning an API object would take too much time or memory.
func CheckSize(o metav1.Object) error {
	switch o := o.(type) {
	case *corev1.Service:
		ports := len(o.Spec.Ports)
		balancers := len(o.Status.LoadBalancer.Ingress)
		addrs := 2*max(1, len(o.Spec.ClusterIPs)) + len(o.Spec.ExternalIPs) + balancers // with those of NodePorts
		return cmp.Or(checkLimit(maxFrontends, "pairs of a port and an address", ports, addrs),
			checkLimit(maxSourceRanges, "source ranges for all ports and load balancer addresses", ports, balancers,
				len(o.Spec.LoadBalancerSourceRanges)))
	case *discoveryv1.EndpointSlice:
		return checkLimit(maxBackends, "pairs of a port and an endpoint", len(o.Ports), len(o.Endpoints))
	case *networkingv1.Ingress:
		return checkIngressSize(o)
	case *corev1.ConfigMap: // these are keys of ingress-nginx
		size := 0
		for blocked := range strings.SplitSeq(o.Data["block-user-agents"]+","+o.Data["block-referers"], ",") {
			if size <= maxRegexSize {
				size += regexsize.Estimate(strings.Trim(strings.ReplaceAll(blocked, `\\`, `\`), "\"'~* \t\r\n"))
			}
		}
		return checkLimit(maxRegexSize, "or more steps in regular expressions", size)
	case *corev1.Secret:
		for block, rest := pem.Decode(o.Data[corev1.TLSPrivateKeyKey]); block != nil; block, rest = pem.Decode(rest) {
			if strings.HasSuffix(block.Type, "PRIVATE KEY") {
				return checkLimit(maxKeySize, "bytes in its private key", len(block.Bytes))
			}
		}
	}
	return nil
}

// checkLimit returns an error if the product of the factors is above a limit.
func checkLimit(limit int, unit string, factors ...int) error {
	product := int64(1)
	for _, f := range factors {
		product *= int64(f)
	}
	if product > int64(limit) {
		return fmt.Errorf("it has %d %s, and the limit is %d", product, unit, limit)
	}
	return nil
}

func checkIngressSize(ing *networkingv1.Ingress) error {
	aliases := ingress.CountAliases(ing.Annotations)
	hosts := len(ing.Spec.Rules)
	paths := 0
	regexSize := regexsize.Estimate(ing.Annotations[nginx.AnnotationPrefix+"canary-by-header-pattern"])
	for _, t := range ing.Spec.TLS {
		hosts += max(1, len(t.Hosts))
	}

	for _, r := range ing.Spec.Rules {
		if r.HTTP == nil {
			continue
		}
		paths += len(r.HTTP.Paths)
		for _, p := range r.HTTP.Paths {
			if regexSize <= maxRegexSize {
				regexSize += regexsize.Estimate(p.Path) // another Ingress of the host may make it a regular expression
			}
		}
	}

	return cmp.Or(checkLimit(maxAliases, "aliases", aliases),
		checkLimit(maxHosts, "rules and hosts of certificates", hosts),
		checkLimit(maxRoutes, "paths, counted again for each alias", paths, 1+aliases),
		checkLimit(maxRoutes, "entries in spec.tls, counted again for each alias", len(ing.Spec.TLS), 1+aliases),
		checkLimit(maxRegexSize, "or more steps in regular expressions, counted again for each alias", regexSize, 1+aliases))
}
