package source_test

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
)

func setMap(b *source.Builder, name string, data keys) {
	b.Update(func(b *source.Batch) {
		b.IngressConfigMaps.Set(source.ConvertHeadersConfigMap(controllerMap(name, "", data)))
	})
}

func TestHeadersForTheServerOfAuthURL(t *testing.T) {
	own := site.Namespace + "/sso"
	for name, c := range map[string]struct {
		names, exists  string
		data, settings keys
		want           string
	}{
		"variables":    {own, own, keys{"X-Method": "$request_method"}, nil, "X-Method: ${request_method}"},
		"no namespace": {"sso", own, keys{"X-A": "1"}, nil, "X-A: 1"},
		"missing":      {own, "other/sso", nil, nil, "there is no such ConfigMap"},
		"two lines":    {own, own, keys{"X-A": "1\nX-B: 2"}, nil, "are not a header"},
		"unknown":      {own, own, keys{"X-A": "$nothing"}, nil, "is not known"},
		"foreign":      {"other/sso", "other/sso", keys{"X-A": "1"}, nil, "another namespace"},
		"foreign, but allowed": {"other/sso", "other/sso", keys{"X-A": "1"},
			keys{"allow-cross-namespace-resources": "true"}, "X-A: 1"},
	} {
		b := takeover{annotations: keys{"auth-url": "http://sso.test/", "auth-proxy-set-headers": c.names}}.start()
		listMaps(b, controllerMap(standardMap, "", c.settings))
		setMap(b, c.exists, c.data)
		i := b.Current().Ingress(site)
		got := strings.Join(i.Protection().Annotations, " ")
		for _, h := range i.Policy().Access.External.RequestHeaders {
			got += fmt.Sprintf("%s: %s", h.Name, h.Value)
		}
		if !strings.Contains(got, c.want) || i.Protection().IsRequested() == strings.HasPrefix(c.want, "X-") {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestAClassFollowsTheConfigMapsOfItsStreams(t *testing.T) {
	b := complete()
	b.Update(func(b *source.Batch) {
		b.Restrictions.IngressPolicy = model.IngressPolicy{TakeOverClass: "nginx", TakeOverConfigMap: "none",
			TakeOverFlags: "--tcp-services-configmap=edge/tcp\n--udp-services-configmap=edge/udp"}
		b.IngressClasses.Replace(nil)
		b.Secrets.Replace(nil)
		b.Ingresses.Replace(nil)
	})
	if got := fmt.Sprint(source.ClassConfigMapRefs(b.Current().TakenOverConfig("nginx"))); got != "[edge/tcp edge/udp]" {
		t.Errorf("these ConfigMaps are watched: %s", got)
	}
	setMap(b, "edge/udp", keys{"53": "home/dns:dns"})
	setMap(b, "edge/tcp", keys{"21": "dev/ftp:21"})
	setMap(b, "edge/tcp", keys{"22": "dev/git:22::PROXY", "443": "dev/git:443"})
	var text strings.Builder
	if err := route.New(b.Current()).WriteText(&text); err != nil {
		t.Fatal(err)
	}
	const want = `stream 22/tcp of class nginx -> dev/git:22 proxyProtocol=to-backends
  problem: there is no Service dev/git; create it, or name another one
stream 53/udp of class nginx -> home/dns:dns
  problem: there is no Service home/dns; create it, or name another one
problem class nginx: key 443 of ConfigMap edge/tcp has no effect: ingress-nginx reserves this port
`
	if !strings.HasPrefix(text.String(), want) {
		t.Errorf("the routes are\n%s", &text)
	}
}
