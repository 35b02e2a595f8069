package source

import (
	"fmt"
	"slices"

	"minato/internal/model"
)

// classPlacement decides at which address a taken-over class is served. When minato runs as pods, it cannot create
// Services, so all classes of those pods share one address.
func (r AdminRestrictions) classPlacement(class string) model.ClassPlacement {
	takenOver := r.TakenOverClasses()
	isOtherClass := func(name string) bool { return name != class }

	switch {
	case r.IngressClass == "" && slices.Index(takenOver, class) > 0:
		// This process is not limited to one IngressClass, so each taken-over class after the first gets its own address.
		return model.AtDedicatedAddress
	case r.TakeOverAll, r.IngressClass == class && !slices.ContainsFunc(takenOver, isOtherClass):
		// This process serves only this class. TakeOverAll treats every class that way.
		return model.AtExclusiveAddress
	}
	return model.AtSharedAddress
}

// applyPlacement sets the placement of a taken-over class, and warns about the effects of sharing an address.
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

// proxyProtocolWarning returns the message for a class whose key use-proxy-protocol is ignored.
func (r AdminRestrictions) proxyProtocolWarning(class string) string {
	return "key use-proxy-protocol has no effect, because other classes are served at the same address; start minato " +
		"with --proxy-protocol RANGES, or " + r.dedicatedAddressHint(class)
}

// dedicatedAddressHint tells the user how to give a class its own address.
func (r AdminRestrictions) dedicatedAddressHint(class string) string {
	if r.IngressClass == "" {
		return fmt.Sprintf("give the class its own address with --take-over-class %s,%s", DefaultIngressClass, class)
	}
	return fmt.Sprintf("run pods with --ingress-class %s --take-over-class %[1]s", class)
}

// assignClassAddress assigns a taken-over Ingress to the address of its class. The Ingress fails closed if its allowlist or
// denylist would see the address of a load balancer instead of the client's.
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
