package gateway_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
	gatewaysource "minato/internal/source/gateway"
)

const (
	ownParameters = "infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: p}}"
	openToAll     = "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}"
	internal      = "block-external-access: 'true'"
	trust         = "use-forwarded-headers: 'true', proxy-real-ip-cidr: 10.0.0.0/8"
)

func configMap(name, data string) string { return core("ConfigMap", name, "data: {"+data+"}") }

// classWith is the class with the ConfigMap admin/defaults.
func classWith(data string) string {
	return object("GatewayClass", "minato", "controllerName: "+model.GatewayController+
		", parametersRef: {group: '', kind: ConfigMap, namespace: admin, name: defaults}") +
		"\n---\n" + configMap("admin/defaults", data)
}

func gatewayIn(s *model.Snapshot, namespace string) *model.Gateway {
	return s.GatewayAPI.Gateway(model.ObjectName{Namespace: namespace, Name: "edge"})
}

func TestWhoMaySetWhichParameter(t *testing.T) {
	for _, c := range []struct {
		name, class, namespace, spec, own string
		keys, message                     string
	}{
		{"the class has defaults", classWith("keep-alive: '300', use-gzip: 'true'"), "a", http, "use-gzip: 'false'",
			"keep-alive=300 use-gzip=false", ""},
		{"a Gateway cannot leave an internal class", classWith(internal), "a", http, "block-external-access: 'false'",
			"block-external-access=true", "makes all its Gateways internal"},
		{"a Gateway lowers a limit", class, "a", http, "keep-alive: '5'", "keep-alive=5", ""},
		{"but does not raise it", class, "a", http, "keep-alive: '76', gzip-level: '9'", "", "the most is 75;"},
		{"unless the class has", classWith("keep-alive: '300'"), "a", http, "keep-alive: '200'", "keep-alive=200", ""},
		{"an empty value does not undo a limit", classWith("client-body-timeout: '5'"), "a", http,
			"client-body-timeout: ''", "client-body-timeout=5", "is empty"},
		{"a Gateway trusts proxies for its own routes", class, "a", http, trust,
			"proxy-real-ip-cidr=10.0.0.0/8 use-forwarded-headers=true", ""},
		{"but not for those of others", class, "a", openToAll, trust, "", "open to other namespaces"},
		{"nor for their ListenerSets", class, "a", http + "], " + anySets + ", addresses: [", trust, "",
			"open to other namespaces"},
		{"nor with another header", classWith(trust), "a", openToAll, "forwarded-for-header: X-Mine",
			"proxy-real-ip-cidr=10.0.0.0/8 use-forwarded-headers=true", "open to other namespaces"},
		{"beside the ConfigMap of the class, all is allowed", classWith(""), "admin", openToAll,
			trust + ", keep-alive: '300'", "keep-alive=300 proxy-real-ip-cidr=10.0.0.0/8 use-forwarded-headers=true", ""},
		{"an unknown key is reported", class, "a", http, "use-gzpi: 'true', add-headers: b/secret", "",
			"key use-gzpi of ConfigMap a/p has no effect, because parameters have no such key, but they have use-gzip"},
		{"a key of ingress-nginx is no typing error", class, "a", http, "use-http2: 'true', x: z", "", "no such key; key x"},
		{"an age with a unit is not sent", class, "a", http, "hsts: 'true', hsts-max-age: 1h", "hsts=true", "has no effect"},
		{"a key that is off enables nothing", class, "a", http, "enable-real-ip: 'false', proxy-real-ip-cidr: 10.0.0.0/8",
			"enable-real-ip=false", "needs enable-real-ip or"},
		{"the PROXY protocol wins over a header", class, "a", http,
			"enable-real-ip: 'true', use-proxy-protocol: 'true', proxy-real-ip-cidr: 10.0.0.0/8",
			"proxy-real-ip-cidr=10.0.0.0/8 use-proxy-protocol=true", "names the client instead"},
		{"and so is a wrong value", class, "a", http, "use-gzip: sure", "", `write "true" or "false"`},
		{"which leaves that of the class", classWith("hsts: 'true'"), "a", http, "hsts: sure", "hsts=true", `write "true"`},
		{"as an empty one does", classWith("ssl-protocols: TLSv1.3"), "a", http, "ssl-protocols: ''",
			"ssl-protocols=TLSv1.3", "is empty"},
		{"a value may come from a file", class, "a", http, `hsts: "\ufefftrue\r\n"`, "hsts=true", ""},
		{"the level 0 of a class is a limit", classWith("brotli-level: '0'"), "a", http, "brotli-level: '4'",
			"brotli-level=0", "the most is 1;"},
		{"a unit is no number", class, "a", http, "keep-alive: 30s", "", "number"},
		{"keys that protect nothing are only reported", class, "a", http,
			"ssl-redirect: 'false', enable-modsecurity: 'false', whitelist-source-range: '', " +
				"allow-snippet-annotations: 'true', allowSnippetAnnotations: 'true'", "", "key ssl-redirect"},
		{"a key that needs another one says so", class, "a", http, "hsts-max-age: '5'", "", "it needs hsts"},
		{"and so do ranges without a use", class, "a", http, "proxy-real-ip-cidr: 10.0.0.0/8", "", "needs enable-real-ip or"},
		{"types have no commas", class, "a", http, "use-gzip: 'true', gzip-types: 'a/b,c/d'", "use-gzip=true", "no commas"},
		{"HTTP/3 is not listed if it is not served", class, "a", http, "use-http3: 'true', ssl-protocols: TLSv1.2",
			"ssl-protocols=TLSv1.2", "needs TLSv1.3"},
		{"or if its value is wrong", class, "a", http, "use-http3: 'yes'", "", `write "true"`},
		{"and raises no limit", classWith("gzip-level: '99'"), "a", http, "gzip-level: '9'", "", "the most is 1;"},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := gatewayIn(fill(t, source.NewBuilder(), c.class, gateway(c.namespace+"/edge", c.spec, ownParameters),
				configMap(c.namespace+"/p", c.own)), c.namespace)
			accepted, _ := g.Conditions.Get(model.Accepted)
			if got := strings.Join(g.Parameters.ParameterKeys(), " "); got != c.keys {
				t.Errorf("the keys in force are %q, want %q", got, c.keys)
			}
			if !accepted.True || !strings.Contains(accepted.Message, c.message) ||
				c.message == "" && len(g.Parameters.Findings) > 0 {
				t.Errorf("got %v, want it accepted with %q", accepted, c.message)
			}
		})
	}
}

func TestParametersThatWouldProtectLessRefuseOnlyTheirGateway(t *testing.T) {
	many := "a: b"
	for i := range 100 {
		many += fmt.Sprintf(", a%d: b", i)
	}
	for _, data := range []string{many, "gzip-types: " + strings.Repeat("a/b ", 3000), "missing",
		"ssl-protocols: TLS1.3", "ssl-protocols: TLSv1.1", "ssl-protocol: TLSv1.3",
		"ssl-ciphers: RC4", "ssl-ecdh-curve: X25519", "whitelist-source-range: 10.0.0.0/8", "global-auth-url: 'http://a'",
		"SSL_Protocols: TLSv1.3", "allowlist-source-range: 10.0.0.0/8", `block-user-agents: '~^\pL{990}$'`,
		trust + ", forwarded-for-header: 'X-Real-IP:'", "enable-real-ip: sure", "}, binaryData: {hsts: //50AA==",
		trust + ", forwarded-for-headr: X-Real-IP", "sl-protocols: TLSv1.3", "block-cidr: 10.0.0.0/8",
		"whitelistSourceRanges: 10.0.0.0/8", "blockIps: 10.0.0.0/8", "sslEcdhCurve: X25519", "main-snippet: 'user a;'",
		"useForwardedHeader: 'true'", "enableModSecurity: 'true'", "annotation-value-word-blocklist: lua",
		"annotation-value-word-blacklist: lua", "modSecuritySnippet: a", "whiteListsourcerange: 10.0.0.0/8",
		"blacklist-source-ranges: 10.0.0.0/8", "block-ips: 10.0.0.0/8", "proxyRealIpCidr: 10.0.0.0/8",
		"whitelist-source-ranges: 10.0.0.0/8", "whitelistSourceRange: 10.0.0.0/8", "global-auth-ur: 'http://a'",
		"configuration-snippet: 'deny all;'", "configuration-snipet: 'deny all;'", "snippets: 'deny all;'",
		"block-external-access: 'yes'", "block-external-access: ''", "blok-external-access: 'true'",
		"blockExternalAccess: 'true'", "block-external-acess: ''",
		"authurl: 'http://a'", "auht-url: 'http://a'",
		"auth-url: 'http://a'", "authType: basic", "auth-tls-verify-client: 'on'", "global-auth-signin: 'http://a'",
		"use-forwarded-headers: 'true'", "use-proxy-protocol: 'true', proxy-real-ip-cidr: 10.0.0.0/33"} {
		own := configMap("a/p", data)
		if data == "missing" {
			own = configMap("a/other", "")
		}
		s := fill(t, source.NewBuilder(), class, gateway("a/edge", http, ownParameters), own,
			gateway("b/edge", http, ownParameters), configMap("b/p", ""))
		g := gatewayIn(s, "a")
		if c, _ := g.Conditions.Get(model.Accepted); c.True || c.Reason != "InvalidParameters" || len(g.Ports) > 0 {
			t.Errorf("%s: got %v with the ports %v", data, c, g.Ports)
		}
		if text := textOf(s); strings.Contains(text, "usual ones") {
			t.Errorf("%s: the Gateway is refused, but is told of a fallback:\n%s", data, text)
		}
		if other := gatewayIn(s, "b"); !other.Conditions.IsTrue(model.Accepted) {
			t.Errorf("%s: the Gateway of another namespace has %v", data, other.Conditions)
		}
	}
}

func TestAClassWithUnusableParametersIsRefusedWithItsGateways(t *testing.T) {
	for _, class := range []string{classWith("ssl-protocols: none"), strings.Split(classWith(""), "\n---\n")[0],
		strings.Replace(classWith(""), "namespace: admin, name: defaults}", "name: defaults}", 1),
		strings.Replace(classWith(""), "group: ''", "group: a.test", 1)} {
		text := textOf(fill(t, source.NewBuilder(), class, gateway("edge", http)))
		if strings.Count(text, "Accepted=False(InvalidParameters)") != 2 {
			t.Errorf("with\n%s\ngot\n%s", class, text)
		}
	}
}

func TestHTTP3GivesWayAndSaysSo(t *testing.T) {
	const udp = ", {name: udp, port: 443, protocol: UDP}"
	for _, c := range []struct {
		listeners, data, why string
		flag                 bool
	}{
		{https + ", " + http, "", "", false},
		{https + udp, "", "a UDP listener has that port", false},
		{https, "use-proxy-protocol: 'true', proxy-real-ip-cidr: 10.0.0.0/8", "PROXY protocol", false},
		{https, "", "--proxy-protocol is given", true},
		{https, "ssl-protocols: TLSv1.2", "needs TLSv1.3", false},
	} {
		b := source.NewBuilder()
		b.Update(func(b *source.Batch) { b.Restrictions.ProxyProtocol = c.flag })
		s := fill(t, b, class, secret(t, "cert"), gateway("edge", c.listeners, ownParameters),
			configMap("p", "use-http3: 'true', "+c.data))
		accepted, _ := gatewayIn(s, "default").Conditions.Get(model.Accepted)
		if text := textOf(s); strings.Contains(text, "udp-443 target") != (c.why == "") || strings.Contains(text, "udp-80") ||
			!accepted.True || !strings.Contains(accepted.Message, c.why) {
			t.Errorf("want %q, got %v in\n%s", c.why, accepted, text)
		}
	}
}

func TestEmptyParametersSwitchNothingOn(t *testing.T) {
	got := *gatewayIn(fill(t, source.NewBuilder(), classWith(""), gateway("a/edge", http, ownParameters),
		configMap("a/p", "")), "a").Parameters
	got.ReferencedConfigMaps = nil
	if want := (model.ProxyConfig{Parameters: new(model.Parameters), Placement: got.Placement}); !reflect.DeepEqual(got,
		want) {
		t.Errorf("got %+v", got)
	}
}

func TestTheFlagsDecideWhichProxiesAreTrusted(t *testing.T) {
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) { b.Restrictions.TrustsProxies = true })
	g := gatewayIn(fill(t, b, classWith(trust), gateway("a/edge", http, ownParameters), configMap("a/p", trust)), "a")
	if c, _ := g.Conditions.Get(model.Accepted); g.Parameters.TrustedProxies.UseRealIP ||
		!strings.Contains(c.Message, "--trusted-") {
		t.Errorf("got %+v and %v", g.Parameters.TrustedProxies, c)
	}
}

func TestChangedParametersTouchOnlyTheirGateway(t *testing.T) {
	b := source.NewBuilder()
	with := func(data string) *model.Snapshot {
		return fill(t, b, class, gateway("a/edge", http, ownParameters), configMap("a/p", data),
			gateway("b/edge", http, ownParameters), configMap("b/p", "keep-alive: '9'"))
	}
	before, after := with(""), with("keep-alive: '5'")
	if gatewayIn(before, "b") != gatewayIn(after, "b") || len(gatewayIn(after, "a").Parameters.ParameterKeys()) != 1 {
		t.Errorf("before:\n%s\nafter:\n%s", textOf(before), textOf(after))
	}
}

func TestWhileNewParametersAreUnreadTheOldOnesStayButNotTheirTrust(t *testing.T) {
	b := source.NewBuilder()
	update := func(listener, parameters string) *model.Gateway {
		var objects []*gatewaysource.Object
		for _, text := range []string{class, gateway("a/edge", listener, parameters)} {
			u := new(unstructured.Unstructured)
			err := yaml.Unmarshal([]byte(text), &u.Object)
			o, errRead := source.ConvertGatewayObject(u)
			if objects = append(objects, o); err != nil || errRead != nil {
				t.Fatal(err, errRead)
			}
		}
		b.Update(func(b *source.Batch) {
			b.Services.Replace(nil)
			b.EndpointSlices.Replace(nil)
			b.Nodes.Replace(nil)
			b.Namespaces.Replace(nil)
			b.Secrets.Replace(nil)
			b.GatewayAPI.Replace(objects)
			b.GatewayConfigMaps.Set(source.ConvertGatewayConfigMap(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "a",
				Name: "p"},
				Data: map[string]string{"enable-real-ip": "true", "proxy-real-ip-cidr": "0.0.0.0/0", "hsts": "true"}}))
		})
		return gatewayIn(b.Current(), "a")
	}
	update(http, ownParameters)
	for _, listener := range []string{http, openToAll} {
		g := update(listener, strings.Replace(ownParameters, "name: p", "name: unread", 1))
		if !g.Conditions.IsTrue(model.Accepted) || g.Parameters.Headers.HSTS == "" ||
			g.Parameters.TrustedProxies.UseRealIP != (listener == http) {
			t.Errorf("%s: got %v and %+v", listener, g.Conditions, g.Parameters)
		}
	}
}

func TestHTTP3GivesWayToUDPServicesAtItsTargetPort(t *testing.T) {
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) {
		b.Restrictions.IngressPolicy = model.IngressPolicy{TakeOverClass: "nginx", TakeOverConfigMap: "none",
			TakeOverFlags: "--udp-services-configmap=edge/udp"}
	})
	uid := gatewayIn(fill(t, source.NewBuilder(), class, gateway("edge", https)), "default").UID
	fill(t, b, class, secret(t, "cert"), gateway("edge", https, ownParameters), configMap("p", "use-http3: 'true'"),
		front("edge", uid, "{port: 443, targetPort: 28015}"))
	for _, port := range []string{"53", "28015", "54"} {
		b.Update(func(b *source.Batch) {
			b.IngressConfigMaps.Set(source.ConvertHeadersConfigMap(&corev1.ConfigMap{
				ObjectMeta: metav1.ObjectMeta{Namespace: "edge", Name: "udp"}, Data: map[string]string{port: "game/server:1"}}))
		})
		g := gatewayIn(b.Current(), "default")
		accepted, _ := g.Conditions.Get(model.Accepted)
		if taken := port == "28015"; g.Ports[0].HTTP3 == taken ||
			strings.Contains(accepted.Message, "udp-services") != taken {
			t.Errorf("with a stream at port %s, the Gateway has %+v and %q", port, g.Ports, accepted.Message)
		}
	}
}
