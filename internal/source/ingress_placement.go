package source

import (
	"fmt"
	"slices"

	"minato/internal/model"
)

// classPlacement says where a class is served that is taken over. Pods cannot create Services, so all their classes share
// one address.
func (r AdminRestrictions) classPlacement(class string) model.ClassPlacement {
	all := r.TakenOverClasses()
	other := func(name string) bool { return name != class }
	switch {
	case r.IngressClass == "" && slices.Index(all, class) > 0:
		return model.AtDedicatedAddress
	case r.TakeOverAll, r.IngressClass == class && !slices.ContainsFunc(all, other):
		return model.AtExclusiveAddress
	}
	return model.AtSharedAddress
}

// applyPlacement completes the new settings of a class by its placement.
func (r AdminRestrictions) applyPlacement(c *model.ProxyConfig) {
	c.Placement = r.classPlacement(c.Class)
	if c.Placement != model.AtSharedAddress {
		return
	}
	if r.IngressClass != "" && len(r.TakenOverClasses()) > 1 {
		c.Findings.Add(model.AddressShared.Sharedf("%s", "its hosts answer at the same address as those of the other "+
			"classes of these pods; for an address of its own, "+r.dedicatedAddressHint(c.Class)))
	}
	if r.ignoresProxyProtocol(c) {
		c.Findings.Add(model.SettingIgnored.Findingf("%s", r.proxyProtocolWarning(c.Class)))
	}
}

// ignoresProxyProtocol reports whether a class asks for the PROXY protocol at an address where it cannot decide that.
func (r AdminRestrictions) ignoresProxyProtocol(c *model.ProxyConfig) bool {
	return c.TrustedProxies.ProxyProtocol && c.Placement == model.AtSharedAddress && !r.TrustsProxies
}

func (r AdminRestrictions) proxyProtocolWarning(class string) string {
	return "key use-proxy-protocol has no effect, because other classes are served at the same address; start minato " +
		"with --proxy-protocol RANGES, or " + r.dedicatedAddressHint(class)
}

func (r AdminRestrictions) dedicatedAddressHint(class string) string {
	if r.IngressClass == "" {
		return fmt.Sprintf("give the class its own address with --take-over-class %s,%s", DefaultIngressClass, class)
	}
	return fmt.Sprintf("run pods with --ingress-class %s --take-over-class %[1]s", class)
}

// placeIngress gives an Ingress that is taken over the address of its class. It closes one whose lists of addresses
// would see a load balancer instead of the client.
func (r AdminRestrictions) placeIngress(ing *model.Ingress) {
	class := ing.Class
	if ing.TakenOverConfig != nil {
		class = ing.TakenOverConfig.Class
	}
	if r.classPlacement(class) == model.AtDedicatedAddress {
		ing.DedicatedClass = class
	}
	if a := ing.Policy().Access; a != nil && len(a.Allow)+len(a.Deny) > 0 && ing.TakenOverConfig != nil &&
		r.ignoresProxyProtocol(ing.TakenOverConfig) {
		closed := ing.EditProtection()
		closed.ConfigMapReasons = append(closed.ConfigMapReasons,
			"its lists of addresses would see the load balancer and not the client: "+r.proxyProtocolWarning(class))
	}
}
