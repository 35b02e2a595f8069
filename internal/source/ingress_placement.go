package source

import (
	"fmt"
	"slices"

	"minato/internal/model"
)

// placement says where a class is served that is taken over. Pods cannot create Services, so all their classes share
// one address.
func (p AdminRestrictions) placement(class string) model.ClassPlacement {
	all := p.TakenOverClasses()
	other := func(name string) bool { return name != class }
	switch {
	case p.IngressClass == "" && slices.Index(all, class) > 0:
		return model.AtDedicatedAddress
	case p.TakeOverAll, p.IngressClass == class && !slices.ContainsFunc(all, other):
		return model.AtExclusiveAddress
	}
	return model.AtSharedAddress
}

// placeController completes the new settings of a class by its placement.
func (p AdminRestrictions) placeController(c *model.ProxyConfig) {
	c.Placement = p.placement(c.Class)
	if c.Placement != model.AtSharedAddress {
		return
	}
	if p.IngressClass != "" && len(p.TakenOverClasses()) > 1 {
		c.Findings.Add(model.AddressShared.Sharedf("%s", "its hosts answer at the same address as those of the other "+
			"classes of these pods; for an address of its own, "+p.adviseOwnAddress(c.Class)))
	}
	if p.missesProxyProtocol(c) {
		c.Findings.Add(model.SettingIgnored.Findingf("%s", p.noProxyProtocol(c.Class)))
	}
}

// missesProxyProtocol reports whether a class asks for the PROXY protocol at an address where it cannot decide that.
func (p AdminRestrictions) missesProxyProtocol(c *model.ProxyConfig) bool {
	return c.TrustedProxies.ProxyProtocol && c.Placement == model.AtSharedAddress && !p.TrustsProxies
}

func (p AdminRestrictions) noProxyProtocol(class string) string {
	return "key use-proxy-protocol has no effect, because other classes are served at the same address; start minato " +
		"with --proxy-protocol RANGES, or " + p.adviseOwnAddress(class)
}

func (p AdminRestrictions) adviseOwnAddress(class string) string {
	if p.IngressClass == "" {
		return fmt.Sprintf("give the class its own address with --take-over-class %s,%s", DefaultIngressClass, class)
	}
	return fmt.Sprintf("run pods with --ingress-class %s --take-over-class %[1]s", class)
}

// placeIngress gives an Ingress that is taken over the address of its class. It closes one whose lists of addresses
// would see a load balancer instead of the client.
func (p AdminRestrictions) placeIngress(i *model.Ingress) {
	class := i.Class
	if i.TakenOverConfig != nil {
		class = i.TakenOverConfig.Class
	}
	if p.placement(class) == model.AtDedicatedAddress {
		i.DedicatedClass = class
	}
	if a := i.Policy().Access; a != nil && len(a.Allow)+len(a.Deny) > 0 && i.TakenOverConfig != nil &&
		p.missesProxyProtocol(i.TakenOverConfig) {
		closed := i.EditProtection()
		closed.ConfigMapReasons = append(closed.ConfigMapReasons,
			"its lists of addresses would see the load balancer and not the client: "+p.noProxyProtocol(class))
	}
}
