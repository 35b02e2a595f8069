package source

import (
	"fmt"
	"slices"

	"minato/internal/model"
)

// classPlacement decides whether a class that minato has taken over from another controller gets its own IP address, or
// shares one with other classes. When minato runs as pods, it cannot create a Service for each class, so all classes of
// those pods share one address.
func (r AdminRestrictions) classPlacement(class string) model.ClassPlacement {
	takenOver := r.TakenOverClasses()
	isOtherClass := func(name string) bool { return name != class }

	switch {
	case r.IngressClass == "" && slices.Index(takenOver, class) > 0:
		// This process is not limited to one IngressClass, so each taken-over class after the first gets its own address.
		return model.AtDedicatedAddress
	case r.TakeOverAll, r.IngressClass == class && !slices.ContainsFunc(takenOver, isOtherClass):
		// This process serves no other class. With TakeOverAll, that is assumed for every class.
		return model.AtExclusiveAddress
	}
	return model.AtSharedAddress
}

// applyPlacement records in config whether the class shares its IP address with other classes. If it does,
// applyPlacement warns about the consequences.
func (r AdminRestrictions) applyPlacement(config *model.ProxyConfig) {
	config.Placement = r.classPlacement(config.Class)
	if config.Placement != model.AtSharedAddress {
		return
	}

	if r.IngressClass != "" && len(r.TakenOverClasses()) > 1 {
		config.Findings.Add(model.AddressShared.Sharedf("%s", "its hosts answer at the same address as those of the other "+
			"classes of these pods; for an address of its own, "+r.dedicatedAddressHint(config.Class)))
	}
	if r.ignoresProxyProtocol(config) {
		config.Findings.Add(model.SettingIgnored.Findingf("%s", r.proxyProtocolWarning(config.Class)))
	}
}

// ignoresProxyProtocol reports whether a class enables the PROXY protocol without effect, because the class shares its
// address with other classes.
func (r AdminRestrictions) ignoresProxyProtocol(config *model.ProxyConfig) bool {
	return config.TrustedProxies.ProxyProtocol && config.Placement == model.AtSharedAddress && !r.TrustsProxies
}

// proxyProtocolWarning explains why the ingress-nginx setting use-proxy-protocol has no effect for a class.
func (r AdminRestrictions) proxyProtocolWarning(class string) string {
	return "key use-proxy-protocol has no effect, because other classes are served at the same address; start minato " +
		"with --proxy-protocol RANGES, or " + r.dedicatedAddressHint(class)
}

// dedicatedAddressHint tells the user how to give a class its own address.
func (r AdminRestrictions) dedicatedAddressHint(class string) string {
	if r.IngressClass == "" {
		return fmt.Sprintf("give the class its own address with --take-over-class %s,%s",
			model.DefaultIngressClass, class)
	}
	return fmt.Sprintf("run pods with --ingress-class %s --take-over-class %[1]s", class)
}

// assignClassAddress sets ing.DedicatedClass if the Ingress's class has its own IP address. If the class shares an
// address, its PROXY protocol setting is ignored. An Ingress that filters by client IP then fails closed, because it
// would see the load balancer's IP instead of the client's.
func (r AdminRestrictions) assignClassAddress(ing *model.Ingress) {
	class := ing.Class
	if ing.TakenOverConfig != nil {
		class = ing.TakenOverConfig.Class
	}
	if r.classPlacement(class) == model.AtDedicatedAddress {
		ing.DedicatedClass = class
	}

	if filtersByClientIP(ing) && ing.TakenOverConfig != nil && r.ignoresProxyProtocol(ing.TakenOverConfig) {
		reason := "its lists of addresses would see the load balancer and not the client: " + r.proxyProtocolWarning(class)
		protection := ing.EditProtection()
		protection.ConfigMapReasons = append(protection.ConfigMapReasons, reason)
	}
}
