package agent

import "testing"

func TestComponentsAreAListOfNames(t *testing.T) {
	for list, want := range map[string]Components{
		"proxy": {Proxy: true}, "dns, proxy": {Proxy: true, DNS: true}, AllComponents.String(): AllComponents,
	} {
		got := AllComponents // what is not in the list is off
		if err := got.Set(list); err != nil || got != want {
			t.Errorf("%q: %+v, %v", list, got, err)
		}
	}
	const want = `unknown component "bgp"; the components are proxy, dns, loadbalancer, ingress`
	if err := new(Components).Set("proxy,bgp"); err == nil || err.Error() != want {
		t.Errorf("%v, want %s", err, want)
	}
}
