package gateway

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/source/annotation"
)

// recordKongAnnotations reports the Kong annotations of a route as ignored. Kong uses annotations where other
// implementations use filters.
func (r *ruleReader) recordKongAnnotations(annotations map[string]string) {
	for key := range annotations {
		if strings.HasPrefix(key, "konghq.com/") {
			r.ignoredSettings = append(r.ignoredSettings, "the annotation "+key)
		}
	}
	slices.Sort(r.ignoredSettings)
}

// parsedAnnotations holds the access control annotations of an object, and the annotations that minato ignores.
type parsedAnnotations struct {
	unenforceableRestrictions []string               // each formatted as "the annotation NAME"
	serveUnprotected          bool                   // serve traffic despite those restrictions
	rawSourceRanges           string                 // comma-separated CIDRs of the clients that may use a Gateway
	ignored                   *model.IgnoredSettings // nil if no annotation is ignored
}

// misspelledSourceRangesPattern matches common misspellings of the load-balancer-source-ranges annotation.
var misspelledSourceRangesPattern = regexp.MustCompile(`(?i)(load.?balancer|lb).?source.?ranges?$`)

// readAnnotations parses the annotations in metadata and spec.infrastructure. It returns nil if none is relevant.
// restrictsAccess reports whether an annotation asks some other controller to restrict access.
func readAnnotations(u *unstructured.Unstructured, restrictsAccess func(key, value string) bool) *parsedAnnotations {
	const rangesKey = corev1.AnnotationLoadBalancerSourceRangesKey

	metadata := u.GetAnnotations()
	infrastructure, _, _ := unstructured.NestedStringMap(u.Object, "spec", "infrastructure", "annotations")
	values, ignored := annotation.Parse(u.GetKind(), metadata)
	parsed := parsedAnnotations{
		serveUnprotected: values.Enabled(model.ServeUnprotectedAnnotation),
		rawSourceRanges:  strings.TrimSpace(cmp.Or(infrastructure[rangesKey], metadata[rangesKey])),
	}

	// The annotations in spec.infrastructure are meant for the Gateway's Service.
	_, ignoredForService := annotation.Parse("Service", infrastructure)
	if len(ignored)+len(ignoredForService) > 0 {
		parsed.ignored = &model.IgnoredSettings{Metadata: ignored, Infrastructure: ignoredForService}
	}

	// Collect the access restrictions that minato cannot enforce. A misspelled load-balancer-source-ranges annotation
	// counts as one, unless the correctly spelled annotation has the same value.
	for _, annotations := range []map[string]string{metadata, infrastructure} {
		for key, value := range annotations {
			misspelled := key != rangesKey && misspelledSourceRangesPattern.MatchString(key) &&
				u.GetKind() == model.KindGateway
			ranges := strings.TrimSpace(value)
			switch {
			case misspelled && ranges != "" && ranges != parsed.rawSourceRanges:
				description := "the annotation " + key + " (write " + rangesKey + ")"
				parsed.unenforceableRestrictions = append(parsed.unenforceableRestrictions, description)
			case restrictsAccess(key, value):
				parsed.unenforceableRestrictions = append(parsed.unenforceableRestrictions, "the annotation "+key)
			}
		}
	}
	slices.Sort(parsed.unenforceableRestrictions)

	hasAccessControl := len(parsed.unenforceableRestrictions) > 0 || parsed.serveUnprotected ||
		parsed.rawSourceRanges != ""
	if !hasAccessControl && parsed.ignored == nil {
		return nil
	}
	return &parsed
}

// parseSourceRanges returns the CIDRs in the source ranges annotation of a Gateway. The receiver may be nil.
func (a *parsedAnnotations) parseSourceRanges() (ranges []netip.Prefix, invalid *problem) {
	if a == nil || a.rawSourceRanges == "" {
		return nil, nil
	}

	list := strings.TrimSuffix(a.rawSourceRanges, ",")
	for cidr := range strings.SplitSeq(list, ",") {
		cidr = strings.TrimSpace(cidr)
		prefix, err := netip.ParsePrefix(cidr)
		if err != nil || prefix.Addr().Is4In6() {
			return nil, problemf(v1.GatewayReasonInvalidParameters, "%q in the annotation %s is not a range such as "+
				"192.0.2.0/24", cidr, corev1.AnnotationLoadBalancerSourceRangesKey)
		}
		ranges = append(ranges, prefix.Masked())
	}
	return ranges, nil
}
