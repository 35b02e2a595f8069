package source

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// rawSourceRanges returns the source ranges of a Service as written. The field takes precedence over the annotation.
func rawSourceRanges(svc *corev1.Service) (cidrs []string, fromAnnotation bool) {
	annotation := svc.Annotations[model.SourceRangesAnnotation]
	if annotation == "" || len(svc.Spec.LoadBalancerSourceRanges) > 0 || svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return svc.Spec.LoadBalancerSourceRanges, false
	}
	return strings.Split(annotation, ","), true
}

// setSourceRanges copies the source ranges of apiSvc to svc. A list of nothing but 0.0.0.0/0 or ::/0 restricts no IP
// family, because many charts write 0.0.0.0/0 to mean "everybody".
func setSourceRanges(svc *model.Service, apiSvc *corev1.Service, warnings *model.Warnings) {
	cidrs, fromAnnotation := rawSourceRanges(apiSvc)
	setting := "loadBalancerSourceRanges"
	if fromAnnotation {
		setting = "annotation " + model.SourceRangesAnnotation
	}

	ranges := parseSourceRanges(setting, cidrs, warnings)
	if slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Bits() > 0 }) {
		svc.SourceRanges = ranges
		svc.SourceRangesFromAnnotation = fromAnnotation
	}
}

// parseSourceRanges parses the CIDRs of a setting. If one range covers a whole IP family, it drops the other ranges of
// that family.
func parseSourceRanges(setting string, cidrs []string, warnings *model.Warnings) []netip.Prefix {
	var ranges []netip.Prefix
	var allowsAllIPv4, allowsAllIPv6 bool
	for _, cidr := range cidrs {
		if strings.TrimSpace(cidr) == "" {
			continue
		}

		prefix, hadHostBits, ok := parsePrefix(cidr)
		if !ok {
			warnings.Addf("%s: %q is not an address range", setting, cidr)
			continue
		}
		if hadHostBits {
			warnings.Addf("%s: %q has address bits after its prefix length, so it is read as %s", setting, cidr, prefix)
		}

		if prefix.Bits() == 0 {
			allowsAllIPv4 = allowsAllIPv4 || prefix.Addr().Is4()
			allowsAllIPv6 = allowsAllIPv6 || prefix.Addr().Is6()
		}
		ranges = append(ranges, prefix)
	}

	return slices.DeleteFunc(ranges, func(p netip.Prefix) bool {
		return p.Bits() > 0 && ((allowsAllIPv4 && p.Addr().Is4()) || (allowsAllIPv6 && p.Addr().Is6()))
	})
}

// setSourceRangeScope decides whether the source ranges of svc, the joined form of rec, guard all its frontends.
func (j *joiner) setSourceRangeScope(rec *serviceRecord, svc *model.Service) {
	if len(svc.SourceRanges) == 0 {
		return
	}

	svc.GuardsAllFrontends = j.isLoadBalancerOf(svc)
	j.restrictedServices[rec] = svc.GuardsAllFrontends

	// A cloud's load balancer reads the annotation, and one of another class may.
	lb := model.LoadBalancing{Class: j.LoadBalancing.Class}
	mayBeReadByOthers := svc.LoadBalancer.StatusAuthor == model.AuthorCloud || !lb.Serves(svc)
	if svc.SourceRangesFromAnnotation && !svc.GuardsAllFrontends && !mayBeReadByOthers {
		svc.Findings = append(slices.Clip(svc.Findings), model.SettingIgnored.Sharedf("minato is not the load balancer, so "+
			"it keeps no client out because of annotation %s; use spec.loadBalancerSourceRanges", model.SourceRangesAnnotation))
	}
}

// isLoadBalancerOf reports whether minato allocates and announces the addresses of a Service.
func (j *joiner) isLoadBalancerOf(svc *model.Service) bool {
	if lb := j.machines.pools; lb != nil {
		return lb.Serves(svc) && lb.OtherLoadBalancer == "" && !lb.HasForeignStatus(svc)
	}

	// The pools arrive after the Services. Until then, assume that the Service is minato's unless its status says
	// otherwise, so that a restart opens nothing.
	lb := model.LoadBalancing{Class: j.LoadBalancing.Class}
	return j.AwaitsLoadBalancing && lb.Serves(svc) && !hasForeignStatus(svc)
}

// markChangedSourceRangeScopes schedules the Services with source ranges to be rebuilt if minato has become their load
// balancer, or no longer is.
func (j *joiner) markChangedSourceRangeScopes() {
	for rec, guardsAll := range j.restrictedServices {
		if guardsAll != j.isLoadBalancerOf(&rec.object.Service) {
			j.claims.dirtyServices[rec] = struct{}{}
		}
	}
}
