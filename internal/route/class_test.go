package route

import (
	"testing"

	"minato/internal/model"
)

func TestThePortsHaveTheSettingsOfAClassOnlyWhereNoOtherClassGetsThem(t *testing.T) {
	for name, c := range map[string]struct {
		placement model.ClassPlacement
		other     bool // there is an Ingress without the settings of the class
		want      bool
	}{
		"shared, with only its Ingresses": {model.AtSharedAddress, false, true},
		"shared, beside another class":    {model.AtSharedAddress, true, false},
		// Such an Ingress is closed, and must not switch off the PROXY protocol for all others.
		"the only class, with a broken Ingress": {model.AtExclusiveAddress, true, true},
		"at its own address":                    {model.AtDedicatedAddress, false, false},
	} {
		class := &model.ProxyConfig{Class: "nginx", Placement: c.placement}
		plan := New(model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetTakenOverConfigs([]*model.ProxyConfig{class})
			i := newIngress(t, "site", "site.test Prefix / web")
			if i.TakenOverConfig = class; c.placement == model.AtDedicatedAddress {
				i.DedicatedClass = class.Class
			}
			if e.SetIngress(i); c.other {
				e.SetIngress(newIngress(t, "other", "other.test Prefix / web"))
			}
		}))
		if got := plan.Port(IngressPort(false)).ProxyConfig == class; got != c.want {
			t.Errorf("%s: the shared port has its settings: %t", name, got)
		}
	}
}
