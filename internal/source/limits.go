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

// Size limits for API objects. The API server limits an object only in bytes, but minato's work grows with products
// such as ports times addresses. Without these limits, an object of 1 MB could use all memory or take hours.
const (
	maxFrontends       = 200_000   // per Service
	maxSourceRanges    = 1_000_000 // per Service, counted once for each external frontend
	maxBackends        = 100_000   // per EndpointSlice
	maxHosts           = 10_000    // per Ingress
	maxServerAliases   = 1_000     // per Ingress
	maxRoutes          = 50_000    // per Ingress
	maxRegexSize       = regexsize.MaxPerObject
	maxPrivateKeyBytes = 10_000 // bytes; enough for a 16,384-bit RSA key
)

// CheckSize returns an error if converting and planning an API object would take too much time or memory.
func CheckSize(obj metav1.Object) error {
	switch obj := obj.(type) {
	case *corev1.Service:
		return checkServiceSize(obj)
	case *discoveryv1.EndpointSlice:
		return checkLimit(maxBackends, "pairs of a port and an endpoint", len(obj.Ports), len(obj.Endpoints))
	case *networkingv1.Ingress:
		return checkIngressSize(obj)
	case *corev1.ConfigMap:
		return checkConfigMapSize(obj)
	case *corev1.Secret:
		return checkSecretSize(obj)
	}
	return nil
}

func checkServiceSize(svc *corev1.Service) error {
	ports := len(svc.Spec.Ports)
	lbAddrs := len(svc.Status.LoadBalancer.Ingress)
	cidrs, _ := rawSourceRanges(svc)
	families := max(1, len(svc.Spec.ClusterIPs))
	addrs := 2*families + len(svc.Spec.ExternalIPs) + lbAddrs // each family has a ClusterIP and a NodePort
	externalAddrs := addrs - families

	return cmp.Or(
		checkLimit(maxFrontends, "pairs of a port and an address", ports, addrs),
		checkLimit(maxSourceRanges, "source ranges for all ports and external addresses", ports, externalAddrs, len(cidrs)),
	)
}

// checkConfigMapSize limits the regular expressions in the ingress-nginx keys block-user-agents and block-referers.
func checkConfigMapSize(configMap *corev1.ConfigMap) error {
	patterns := configMap.Data["block-user-agents"] + "," + configMap.Data["block-referers"]

	var regexSize int
	for pattern := range strings.SplitSeq(patterns, ",") {
		if regexSize > maxRegexSize {
			break
		}
		// Remove the escaping, the quotes and nginx's regex marker (~ or ~*).
		pattern = strings.ReplaceAll(pattern, `\\`, `\`)
		pattern = strings.Trim(pattern, "\"'~* \t\r\n")
		regexSize += regexsize.Estimate(pattern)
	}
	return checkLimit(maxRegexSize, "or more steps in regular expressions", regexSize)
}

// checkSecretSize limits the size of every private key in tls.key.
func checkSecretSize(secret *corev1.Secret) error {
	largest := 0
	keyPEM := stripBOMs(secret.Data[corev1.TLSPrivateKeyKey])
	for block, rest := pem.Decode(keyPEM); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			largest = max(largest, len(block.Bytes))
		}
	}
	return checkLimit(maxPrivateKeyBytes, "bytes in its private key", largest)
}

// checkLimit returns an error if the product of factors exceeds limit. unit describes the counted items in that error.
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
	for _, tls := range ing.Spec.TLS {
		hosts += max(1, len(tls.Hosts))
	}

	var paths int
	regexSize := regexsize.Estimate(ing.Annotations[nginx.AnnotationPrefix+"canary-by-header-pattern"])
	for _, rule := range ing.Spec.Rules {
		if rule.HTTP == nil {
			continue
		}
		paths += len(rule.HTTP.Paths)

		// Count every path as a regular expression, because another Ingress can enable use-regex for the whole host.
		for _, path := range rule.HTTP.Paths {
			if regexSize <= maxRegexSize {
				regexSize += regexsize.Estimate(path.Path)
			}
		}
	}

	return cmp.Or(
		checkLimit(maxServerAliases, "aliases", aliases),
		checkLimit(maxHosts, "rules and hosts of certificates", hosts),
		checkLimit(maxRoutes, "paths, counted again for each alias", paths, 1+aliases),
		checkLimit(maxRoutes, "entries in spec.tls, counted again for each alias", len(ing.Spec.TLS), 1+aliases),
		checkLimit(maxRegexSize, "or more steps in regular expressions, counted again for each alias", regexSize, 1+aliases),
	)
}
