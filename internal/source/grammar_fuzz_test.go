package source_test

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
	"minato/test/kit/testenv"
)

// survive reads and plans a cluster in which objects come, change and go. The flags are those of ingress-nginx.
func survive(t *testing.T, c *choices, objects func() []fields, flags ...string) {
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) {
		b.Restrictions.ShareHosts, b.Restrictions.SSLPassthrough = pick(c, false, true), pick(c, false, true)
		b.Restrictions.TakeOverClass, b.Restrictions.TakeOverFlags = "nginx", strings.Join(flags, "\n")
		b.Restrictions.DefaultCertificate = pick(c, model.ObjectName{}, web("cert"))
	})
	var snapshots []*model.Snapshot
	for _, all := range [][]fields{objects(), objects(), nil} {
		t.Logf("%q", all)
		loadFields(t, all...).Populate(b)
		sound(t, b.Current())
		snapshots = append(snapshots, b.Current())
	}
	planAll(t, snapshots...)
}

// settingNames returns every text in the readers' code that looks like the name of an annotation or of a key. So a new
// one is fuzzed without a change here.
func settingNames(f *testing.F) (names []string) {
	own, _ := filepath.Glob("*.go") // the patterns are valid
	below, _ := filepath.Glob("nginx/*.go")
	name := regexp.MustCompile(`"([a-z]+(?:-[a-z0-9]+)+|canary|affinity|satisfy)"`)
	for _, path := range slices.Concat(own, below) {
		code, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		for _, m := range name.FindAllSubmatch(code, -1) {
			if !strings.HasSuffix(path, "_test.go") {
				names = append(names, string(m[1]))
			}
		}
	}
	if slices.Sort(names); !slices.Contains(names, "rewrite-target") {
		f.Fatalf("the search has found only %q", names)
	}
	return slices.Compact(names)
}

// symbols has the kind of value that suits a name with a certain part. The first row counts.
var symbols = [][2]string{{"use-", "bool"}, {"enable-", "bool"}, {"http-snippet", "maps"}, {"snippet", "snippet"},
	{"-range", "cidrs"}, {"list", "cidrs"}, {"cidr", "cidrs"}, {"ciphers", "ciphers"}, {"protocols", "protocols"},
	{"log-format", "argument"}, {"buckets", "words"}, {"level", "number"}, {"alive", "number"},
	{"-url", "url"}, {"signin", "url"}, {"target", "target"}, {"l-redirect", "target"}, {"t-redirect", "target"},
	{"block-", "blocked"}, {"locations", "path"},
	{"root", "path"}, {"alias", "hosts"}, {"origin", "url"}, {"pattern", "regex"}, {"size", "size"},
	{"secret", "name"}, {"custom-headers", "name"}, {"backend", "name"}, {"limit", "number"}, {"weight", "number"},
	{"code", "number"}, {"time", "number"}, {"errors", "words"}, {"vhost", "text"}, {"hash-by", "text"}}

// features are annotations without which others have no effect.
var features = []map[string]string{{}, {"canary": "true"}, {"use-regex": "true"}, {"enable-cors": "true"},
	{"auth-type": "basic", "auth-secret": "users"}, {"auth-url": "http://auth.test/"}, {"affinity": "cookie"},
	{"from-to-www-redirect": "true"}, {"ssl-passthrough": "true"}, {"server-alias": "other.test"}}

func someSettings(c *choices, names []string) map[string]string {
	all := map[string]string{}
	for range c.below(12) {
		name, kind := names[(c.below(256)<<8|c.below(256))%len(names)], "value"
		if i := slices.IndexFunc(symbols, func(s [2]string) bool { return strings.Contains(name, s[0]) }); i >= 0 {
			kind = pick(c, symbols[i][1], symbols[i][1], kind)
		}
		all[name] = c.text(kind)
	}
	return all
}

func ingressFields(c *choices, name string, annotations ...map[string]string) fields {
	all := map[string]string{}
	for _, some := range annotations {
		for key, value := range some {
			all[nginx+key] = value
		}
	}
	backend := func() fields {
		return fields{"service": fields{"name": pick(c, "web", "none"),
			"port": pick(c, fields{"number": 80}, fields{"name": "http"}, fields{})}}
	}
	path := func() fields {
		return fields{"path": c.text("path"), "backend": backend(),
			"pathType": pick(c, "Prefix", "Exact", "ImplementationSpecific")}
	}
	rule := func() fields {
		return fields{"host": pick(c, "shop.test", c.text("host")),
			"http": fields{"paths": some(c, 3, path)}}
	}
	tls := func() fields { return fields{"hosts": c.texts(2, "host"), "secretName": pick(c, "cert", "", "users")} }
	return apiFields("networking.k8s.io/v1", "Ingress", pick(c, "default", "default", "other"), name, all,
		fields{"spec": fields{"ingressClassName": pick(c, "minato", "nginx"), "rules": some(c, 3, rule),
			"tls":            some(c, 2, tls),
			"defaultBackend": pick(c, nil, nil, backend())}})
}

func FuzzAnnotationsOfIngresses(f *testing.F) {
	testenv.SkipIfShort(f)
	names := settingNames(f)
	fuzz(f, func(t *testing.T, c *choices) {
		survive(t, c, func() []fields {
			all := []fields{secretFields("users", "Opaque", map[string][]byte{"auth": []byte("bob:{PLAIN}secret")})}
			for i := range 1 + c.below(3) {
				all = append(all,
					ingressFields(c, fmt.Sprint("i", i), pick(c, features...), pick(c, features...), someSettings(c, names)))
			}
			return all
		})
	})
}

func FuzzConfigMapOfIngressNginx(f *testing.F) {
	testenv.SkipIfShort(f)
	names := settingNames(f)
	keys := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return !regexp.MustCompile(`^(block|global|no|use|enable)-|-range$|-snippet$`).MatchString(name)
	})
	for _, name := range names {
		if strings.HasPrefix(name, "auth-") {
			keys = append(keys, "global-"+name)
		}
	}
	fuzz(f, func(t *testing.T, c *choices) {
		flags := []string{"--tcp-services-configmap=default/streams", "--udp-services-configmap=default/streams"}
		more := someSettings(c, names)
		for _, name := range slices.Sorted(maps.Keys(more)) {
			flags = append(flags, "--"+name+"="+more[name])
		}
		survive(t, c, func() []fields {
			data := someSettings(c, names)
			maps.Copy(data, someSettings(c, keys))
			return []fields{configMapFields(pick(c, "ingress-nginx", "ingress-nginx", "other"), "ingress-nginx-controller", data),
				configMapFields("default", "streams", map[string]string{c.text("number"): c.text("stream")}),
				ingressFields(c, "a", pick(c, features...), someSettings(c, names))}
		}, flags...)
	})
}

func FuzzSnippets(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		snippet := func() map[string]string {
			return map[string]string{pick(c, "configuration", "server", "auth") + "-snippet": c.text("snippet")}
		}
		survive(t, c, func() []fields {
			class := map[string]string{"allow-snippet-annotations": pick(c, "true", "true", "false"),
				"http-snippet": pick(c, "", c.text("maps"))}
			return []fields{ingressFields(c, "a", pick(c, features...), snippet(), snippet()), ingressFields(c, "b", snippet()),
				configMapFields("ingress-nginx", "ingress-nginx-controller", class)}
		})
	})
}

func FuzzHeaderMaps(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		survive(t, c, func() []fields {
			headers := map[string]string{}
			for range c.below(5) {
				headers[pick(c, "X-Frame-Options", "Content-Length", c.text("word"))] = c.text("text")
			}
			return []fields{configMapFields("default", "headers", headers),
				ingressFields(c, "a", map[string]string{"custom-headers": pick(c, "default/headers", c.text("name"))})}
		})
	})
}

func FuzzPasswords(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		survive(t, c, func() []fields {
			users := map[string][]byte{pick(c, "auth", "auth", "x"): []byte(c.text("users")), "bob": []byte(c.text("hash"))}
			return []fields{secretFields("users", "Opaque", users), ingressFields(c, "a", map[string]string{"auth-type": "basic",
				"auth-secret": "default/users", "auth-secret-type": pick(c, "auth-file", "auth-map")})}
		})
	})
}

func FuzzCertificates(f *testing.F) {
	testenv.SkipIfShort(f)
	curve, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		f.Fatal(err)
	}
	edwards := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	fuzz(f, func(t *testing.T, c *choices) {
		survive(t, c, func() []fields {
			which := c.below(2)
			template := &x509.Certificate{DNSNames: slices.DeleteFunc(c.texts(3, "host"), func(name string) bool {
				return strings.ContainsFunc(name, func(r rune) bool { return r > '~' }) // they cannot be encoded
			})}
			template.Subject.CommonName = pick(c, "", "shop.test", "*")
			cert, err := x509.CreateCertificate(rand.Reader, template, template,
				[]any{edwards.Public(), curve.Public()}[which], edwards)
			if err != nil {
				t.Fatal(err)
			}
			key, err := x509.MarshalPKCS8PrivateKey([]any{edwards, curve}[pick(c, which, which, 1-which)])
			if err != nil {
				t.Fatal(err)
			}
			block := func(kind string, der []byte) []byte {
				kind = pick(c, kind, kind, kind, kind, kind, "RSA PRIVATE KEY", "CERTIFICATE", "EC PARAMETERS")
				return c.damaged(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: c.damaged(der)}))
			}
			chain := slices.Concat(block("CERTIFICATE", cert), pick(c, nil, block("CERTIFICATE", cert)))
			return []fields{ingressFields(c, "a", pick(c, features...)),
				secretFields("cert", pick(c, "kubernetes.io/tls", "Opaque"),
					map[string][]byte{"tls.crt": chain, "tls.key": block("PRIVATE KEY", key)})}
		})
	})
}

// balancers are Services with the annotations of MetalLB.
func balancers(c *choices) (all []fields) {
	for i := range c.below(4) {
		annotations := map[string]string{model.LastAddressAnnotation: c.text("bool")}
		for range c.below(3) {
			name := pick(c, [2]string{"address-pool", "word"}, [2]string{"allow-shared-ip", "word"},
				[2]string{"loadBalancerIPs", "ip"}, [2]string{"loadBalancerIPs", "cidrs"})
			annotations[pick(c, "metallb.io/", "metallb.universe.tf/")+name[0]] = c.text(name[1])
		}
		four, six := fmt.Sprint("10.96.1.", i), fmt.Sprint("fd00:96::1:", i)
		spec := fields{"type": "LoadBalancer", "clusterIPs": pick(c, []string{four}, []string{six}, []string{six, four}, nil),
			"ports": []fields{{"port": pick(c, 80, 443, 10256), "nodePort": pick(c, 0, 30000)}}, "healthCheckNodePort": 30001,
			"loadBalancerIP": pick(c, "", "", c.text("ip")), "loadBalancerSourceRanges": c.texts(2, "cidr"),
			"externalIPs": c.texts(1, "ip"), "externalTrafficPolicy": pick(c, "Cluster", "Local")}
		given := some(c, 2, func() fields { return fields{"ip": c.text("ip")} })
		all = append(all, apiFields("v1", "Service", "default", fmt.Sprint("lb", i), annotations,
			fields{"spec": spec, "status": fields{"loadBalancer": fields{"ingress": given}}}))
	}
	return all
}

func FuzzPoolConfigMapAndServices(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		survive(t, c, func() []fields {
			return append(balancers(c),
				configMapFields("metallb-system", "config", map[string]string{"config": c.text("pools")}))
		})
	})
}

func FuzzMetalLBResourcesAndServices(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		selector := func() fields {
			return pick(c, fields{}, fields{"matchLabels": fields{"a": c.text("word")}}, fields{"matchExpressions": []fields{{
				"key": c.text("word"), "operator": pick(c, "In", "NotIn", "Exists", "DoesNotExist", "Gt", ""),
				"values": c.texts(2, "word")}}})
		}
		selectors := func() []fields { return some(c, 2, selector) }
		weight := func() int { return pick(c, 0, 1, -1, 1<<31-1) }
		survive(t, c, func() []fields {
			all := balancers(c)
			add := func(kind string, spec fields) {
				all = append(all, apiFields(metallb.APIVersion, kind, "metallb-system", pick(c, "web", "db", "a"), nil,
					fields{"spec": spec}))
			}
			for range 1 + c.below(3) {
				add("IPAddressPool", fields{"addresses": append(c.texts(1, "range"), c.text("cidr")),
					"autoAssign": pick(c, true, false), "avoidBuggyIPs": pick(c, false, true),
					"serviceAllocation": pick(c, nil, nil, fields{"priority": weight(), "namespaces": c.texts(1, "word"),
						"namespaceSelectors": selectors(), "serviceSelectors": selectors()})})
			}
			for range c.below(3) {
				add("L2Advertisement", pick(c, nil, fields{"ipAddressPools": c.texts(2, "word"), "nodeSelectors": selectors(),
					"ipAddressPoolSelectors": selectors(), "serviceSelectors": selectors(), "interfaces": c.texts(2, "word"),
					"preferredNodeSelectors": []fields{{"weight": weight(), "preference": selector()}}}))
			}
			return append(all, bgpFields(c, selectors)...)
		})
	})
}
