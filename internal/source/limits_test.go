package source_test

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/source"
	"minato/internal/source/ingress"
	"minato/test/kit/filesource"
)

// numbered returns n texts. In the format, # stands for the number, and @ for two bytes of an address.
func numbered(n int, format string) (all []string) {
	for i := range n {
		text := strings.ReplaceAll(format, "#", fmt.Sprint(i))
		all = append(all, strings.ReplaceAll(text, "@", fmt.Sprintf("%d.%d", i/250, 1+i%250)))
	}
	return all
}

// largeIngress has the same paths for each of its hosts, and names and values of annotations.
func largeIngress(hosts, paths []string, annotations ...string) fields {
	var all, rules []fields
	for _, p := range paths {
		all = append(all, fields{"path": p, "pathType": "ImplementationSpecific",
			"backend": fields{"service": fields{"name": "web", "port": fields{"number": 80}}}})
	}
	for _, h := range hosts {
		rules = append(rules, fields{"host": h, "http": fields{"paths": all}})
	}
	return apiFields("networking.k8s.io/v1", "Ingress", "default", "large", shop("", "", annotations...).Annotations,
		fields{"spec": fields{"rules": rules, "tls": []fields{{"hosts": hosts}}}})
}

func repeated(n int, format, between string) string {
	return strings.Join(numbered(n, format), between)
}

func withAnnotations(annotations ...string) fields {
	return largeIngress([]string{"shop.test"}, []string{"/"}, annotations...)
}

func manyPorts(n int) (all []fields) {
	for i := range n {
		all = append(all, fields{"name": fmt.Sprint("p", i), "port": 1 + i})
	}
	return all
}

// The API accepts each of these objects. Larger ones of the same form would take gigabytes, or hours.
func TestObjectsThatWouldTakeTooMuchAreRefused(t *testing.T) {
	one := []string{"shop.test"}
	endpoints := make([]fields, 1000)
	key := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: make([]byte, 20_000)})
	for _, c := range []struct {
		want   string
		object fields
	}{
		{"251000 pairs of a port and an address", apiFields("v1", "Service", "default", "large", nil,
			fields{"spec": fields{"ports": manyPorts(500), "externalIPs": numbered(500, "198.18.@")}})},
		{"3000000 source ranges", apiFields("v1", "Service", "default", "large", nil,
			fields{"spec": fields{"ports": manyPorts(300), "loadBalancerSourceRanges": numbered(5000, "10.@.0/24")},
				"status": fields{"loadBalancer": fields{"ingress": []fields{{"ip": "192.0.2.7"}}}}})},
		{"500000 pairs of a port and an endpoint", apiFields("discovery.k8s.io/v1", "EndpointSlice", "default", "large", nil,
			fields{"ports": manyPorts(500), "endpoints": endpoints})},
		{"20000 bytes in its private key", secretFields("cert", "Opaque", map[string][]byte{"tls.key": key})},
		{"20000 bytes in its private key", secretFields("cert", "Opaque",
			map[string][]byte{"tls.key": append([]byte("\ufeff"), key...)})},
		{"20000 bytes in its private key", secretFields("cert", "Opaque",
			map[string][]byte{"tls.key": append(pem.EncodeToMemory(&pem.Block{Type: "XPRIVATE KEY"}), key...)})},
		{"steps in regular", configMapFields("a", "b",
			map[string]string{"block-referers": repeated(1000, "~*#a{1000}", ",")})},
		{"8000 aliases", withAnnotations("server-alias", repeated(8000, "a#", ","))},
		{"250500 paths", largeIngress(one, numbered(500, "/p#"), "server-alias", repeated(500, "a#", ","))},
		{"12000 rules and hosts", largeIngress(numbered(6000, "h#.test"), nil)},
		{"steps in regular", largeIngress(one, numbered(10, "/#"+strings.Repeat("a{1000}", 300)))},
		{"steps in regular", largeIngress(one, numbered(10, "/#"+strings.Repeat(`\pL`, 1000)))},
		{"steps in regular", largeIngress(one, numbered(10, "/#"+strings.Repeat(`[B-\x{1e942}]`, 100)))},
		{"steps in regular", withAnnotations("canary-by-header-pattern", strings.Repeat("a{1000}", 3000))},
		{"steps in regular", withAnnotations("canary-by-header-pattern", strings.Repeat(`\pL{990}`, 10))},
	} {
		text, err := json.Marshal(c.object)
		if err != nil {
			t.Fatal(err)
		}
		if err := new(filesource.Objects).Parse("large", text); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want an error with %q", err, c.want)
		}
	}
}

func TestAnObjectThatIsTooLargeIsSetAside(t *testing.T) {
	b := cluster(t)
	readService(b, newService("web", "10.96.0.1", ""), works(source.ConvertService))
	large := newService("web", "10.96.0.1", "")
	large.Spec.Ports, large.Spec.ExternalIPs = make([]corev1.ServicePort, 20_000), numbered(50_000, "198.18.@")
	readService(b, large, works(source.ConvertService))
	for _, o := range []*networkingv1.Ingress{
		shop("public", "/public", "server-alias", repeated(30_000, "a#", ",")),
		shop("secret", "/secret"+strings.Repeat("a{1000}", 1000), "auth-url", "http://auth.test"),
	} {
		if got := answerer(t, b.Current(), "/"); got != "open" {
			t.Errorf("before Ingress %s, the host is %s", o.Name, got)
		}
		readIngress(b, o, works(ingress.Convert))
	}
	s := b.Current()
	want := "Service default/web is set aside, because it has 1000040000 pairs of a port and an address, and the limit " +
		"is 200000; until it is changed, its last good version stays in force"
	if len(s.Quarantined) != 3 || s.Quarantined[2].String() != want || len(s.Service(web("web")).Frontends) != 1 ||
		answerer(t, s, "/secret") != "closed" {
		t.Errorf("set aside are %v, and /secret is %s", s.Quarantined, answerer(t, s, "/secret"))
	}
}
