package source_test

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	reader "minato/internal/source/nginx"
	"minato/test/kit/testenv"
)

var parameterNames = strings.Fields(reader.TrustedProxyKeys + " " + reader.ClientConnectionParameters +
	" client-body-timeout " +
	"proxy-read-timeout ssl-ciphers ssl-protocols hsts hsts-max-age use-gzip gzip-level gzip-types enable-brotli " +
	"brotli-level brotli-min-length useGzip ssl_protocols keep-alve")

// FuzzParameters: each key is in force or reported, and a tenant gains neither trust nor higher limits.
func FuzzParameters(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		m := reader.ParametersConfigMap{Name: web("p"), Data: someSettings(c, parameterNames),
			TenantOwned: pick(c, false, true)}
		if m.TenantOwned {
			m.Ignored = []reader.IgnoredKeys{reader.IgnoreTrustedProxyKeys}
		}
		got := reader.ParseParameters(m)
		if len(got.FailClosedSettings) > 0 {
			return // nothing is served
		}
		told := "\n" + strings.Join(slices.Concat(got.ParameterKeys(), got.Findings.Texts()), "\n")
		for key := range m.Data {
			if !strings.Contains(told, "\n"+key+"=") && !strings.Contains(told, "key "+key+" ") {
				t.Errorf("%q: %s is neither in force nor reported:%s", m.Data, key, told)
			}
		}
		if times := got.ClientTimeouts; m.TenantOwned && (!reflect.ValueOf(got.TrustedProxies).IsZero() ||
			times.Idle > 75*time.Second ||
			max(times.Header, times.Body) > time.Minute) {
			t.Errorf("%q gives a tenant %+v and %+v", m.Data, got.TrustedProxies, times)
		}
	})
}

func gatewayFields(kind, name string, spec fields) fields {
	return apiFields(model.GatewayGroup+"/v1", kind, "default", name, nil, fields{"spec": spec})
}

func backendFields(c *choices) fields {
	return fields{"name": pick(c, "web", "web", "none"), "port": pick(c, 80, 80, 0, 65616)}
}

func filterFields(c *choices) fields {
	headers := some(c, 2, func() fields {
		return fields{"name": pick(c, "Host", c.text("word")), "value": c.text("text")}
	})
	change := fields{pick(c, "set", "add"): headers, "remove": c.texts(1, "word")}
	path := pick(c, nil, fields{"type": "ReplaceFullPath", "replaceFullPath": c.text("path")},
		fields{"type": "ReplacePrefixMatch", "replacePrefixMatch": c.text("path")})
	return pick(c, fields{"type": "RequestHeaderModifier", "requestHeaderModifier": change},
		fields{"type": "ResponseHeaderModifier", "responseHeaderModifier": change},
		fields{"type": "RequestRedirect", "requestRedirect": fields{"hostname": c.text("host"), "path": path}},
		fields{"type": "URLRewrite", "urlRewrite": pick(c, fields{"hostname": c.text("host"), "path": path}, nil)},
		fields{"type": "RequestMirror", "requestMirror": fields{"backendRef": backendFields(c), "percent": c.below(120)}},
		fields{"type": "CORS", "cors": fields{"allowOrigins": c.texts(2, "url")}},
		fields{"type": "ExternalAuth", "externalAuth": fields{"protocol": "HTTP", "backendRef": backendFields(c),
			"http": fields{"path": c.text("path"), "allowedHeaders": c.texts(1, "word")}}})
}

func ruleFields(c *choices, kind string) fields {
	rule := fields{"backendRefs": some(c, 2, func() fields {
		backend := backendFields(c)
		backend["weight"] = pick(c, 1, 0, 1_000_000, -1)
		return backend
	})}
	how := func() string { return pick(c, "Exact", "RegularExpression") }
	value := func() fields { return fields{"type": how(), "name": c.text("word"), "value": c.text("regex")} }
	switch kind {
	case "HTTPRoute":
		rule["matches"] = some(c, 2, func() fields {
			return fields{"path": fields{"type": pick(c, "PathPrefix", how()), "value": c.text("path")},
				pick(c, "headers", "queryParams"): some(c, 1, value)}
		})
		rule["filters"] = some(c, 2, func() fields { return filterFields(c) })
		rule["timeouts"] = pick(c, nil, nil, fields{pick(c, "request", "backendRequest"): c.text("duration")})
		rule["sessionPersistence"] = pick(c, nil, nil, fields{"sessionName": c.text("word")})
	case "GRPCRoute":
		rule["matches"] = []fields{{"headers": some(c, 1, value),
			"method": fields{"type": how(), "service": c.text("regex"), "method": c.text("regex")}}}
	}
	return rule
}

// FuzzGateways also has values that the CRDs refuse, because `explain -f` reads manifests that no API has seen.
func FuzzGateways(f *testing.F) {
	testenv.SkipIfShort(f)
	fuzz(f, func(t *testing.T, c *choices) {
		listener := func() fields {
			return fields{"name": c.text("word"), "port": pick(c, 80, 443, 0), "hostname": pick(c, "", c.text("host")),
				"protocol": pick(c, "HTTP", "HTTPS", "TLS", "TCP", "UDP"), "tls": pick(c, nil, fields{"mode": "Passthrough"})}
		}
		survive(t, c, func() []fields {
			front := apiFields("v1", "Service", "default", model.GatewayService(web("g")).Name, nil, fields{"spec": fields{
				"ports": []fields{{"name": "a", "port": 80, "targetPort": 28000}, {"name": "b", "port": 443, "targetPort": 28001}}}})
			front["metadata"].(fields)["ownerReferences"] = []fields{{"kind": "Gateway", "uid": "g", "controller": true}}
			gateway := gatewayFields("Gateway", "g", fields{"gatewayClassName": "minato",
				"listeners": append(some(c, 2, listener), fields{"name": "http", "port": 80, "protocol": "HTTP"})})
			gateway["metadata"].(fields)["uid"] = "g"
			all := []fields{gatewayFields("GatewayClass", "minato", fields{"controllerName": model.GatewayController}),
				gateway, front}
			for i := range 1 + c.below(3) {
				kind := pick(c, "HTTPRoute", "HTTPRoute", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute")
				spec := fields{"parentRefs": []fields{{"name": "g"}},
					"rules": some(c, 2, func() fields { return ruleFields(c, kind) })}
				if kind != "TCPRoute" && kind != "UDPRoute" {
					spec["hostnames"] = c.texts(2, "host")
				}
				all = append(all, gatewayFields(kind, fmt.Sprint("r", i), spec))
			}
			return all
		})
	})
}
