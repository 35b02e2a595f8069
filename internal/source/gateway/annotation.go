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

// recordKongAnnotations lists those of a route that have no effect. Kong has annotations where others have filters.
func (r *ruleReader) recordKongAnnotations(all map[string]string) {
	for key := range all {
		if strings.HasPrefix(key, "konghq.com/") {
			r.ignored = append(r.ignored, "the annotation "+key)
		}
	}
	slices.Sort(r.ignored)
}

// parsedAnnotations has what the annotations of an object say about protection, and what is wrong with them.
type parsedAnnotations struct {
	restrictionTitles []string // each as "the annotation NAME"
	serveUnprotected  bool
	rawSourceRanges   string                    // of the clients of a Gateway
	ignored           *model.IgnoredAnnotations // nil: none
}

// sourceRangesLookalike matches the names that people write for the annotation with source ranges, such as one without ".beta".
var sourceRangesLookalike = regexp.MustCompile(`(?i)(load.?balancer|lb).?source.?ranges?$`)

// readAnnotations also reads those in spec.infrastructure. It returns nil if none matters.
func readAnnotations(u *unstructured.Unstructured, protects func(key, value string) bool) *parsedAnnotations {
	own := u.GetAnnotations()
	forService, _, _ := unstructured.NestedStringMap(u.Object, "spec", "infrastructure", "annotations")
	const ranges = corev1.AnnotationLoadBalancerSourceRangesKey
	values, ignored := annotation.Parse(u.GetKind(), own)
	a := parsedAnnotations{
		serveUnprotected: values.Enabled(model.ServeUnprotectedAnnotation),
		rawSourceRanges:  strings.TrimSpace(cmp.Or(forService[ranges], own[ranges])),
	}

	_, ignoredForService := annotation.Parse("Service", forService)
	if len(ignored)+len(ignoredForService) > 0 {
		a.ignored = &model.IgnoredAnnotations{Metadata: ignored, Infrastructure: ignoredForService}
	}

	for _, all := range []map[string]string{own, forService} {
		for key, value := range all {
			if key != ranges && sourceRangesLookalike.MatchString(key) && u.GetKind() == model.KindGateway &&
				!slices.Contains([]string{"", a.rawSourceRanges}, strings.TrimSpace(value)) {
				a.restrictionTitles = append(a.restrictionTitles, "the annotation "+key+" (write "+ranges+")")
			} else if protects(key, value) {
				a.restrictionTitles = append(a.restrictionTitles, "the annotation "+key)
			}
		}
	}

	slices.Sort(a.restrictionTitles)

	if len(a.restrictionTitles) == 0 && a.ignored == nil && !a.serveUnprotected && a.rawSourceRanges == "" {
		return nil
	}
	return &a
}

// parseSourceRanges reads the ranges of a Gateway. a may be nil.
func (a *parsedAnnotations) parseSourceRanges() (all []netip.Prefix, invalid *problem) {
	if a == nil || a.rawSourceRanges == "" {
		return nil, nil
	}
	for text := range strings.SplitSeq(strings.TrimSuffix(a.rawSourceRanges, ","), ",") {
		p, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil || p.Addr().Is4In6() {
			return nil, problemf(v1.GatewayReasonInvalidParameters, "%q in the annotation %s is not a range such as "+
				"192.0.2.0/24", strings.TrimSpace(text), corev1.AnnotationLoadBalancerSourceRangesKey)
		}
		all = append(all, p.Masked())
	}
	return all, nil
}
