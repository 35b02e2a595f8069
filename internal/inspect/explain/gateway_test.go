package explain_test

import (
	"fmt"
	"slices"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
)

func TestTheCertificateOfAListener(t *testing.T) {
	w := world(t, fmt.Appendf(append(common, secret(t, "tls", "*.example.com", 2031)...), `---
{%s, kind: GatewayClass, metadata: {name: minato}, spec: {controllerName: minato.io/gateway}}
---
{%[1]s, kind: Gateway, metadata: {name: edge}, status: {addresses: [{value: 172.30.0.201}]},
  spec: {gatewayClassName: minato,
    listeners: [{name: l, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}]}}
---
{%[1]s, kind: HTTPRoute, metadata: {name: all},
  spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
`, "apiVersion: gateway.networking.k8s.io/v1"))
	for host, valid := range map[string]bool{"shop.example.com": true, "a.shop.example.com": false} {
		r, err := trace.Explain(w, explain.Query{To: "gateway/edge=https://" + host})
		if err != nil || r.Fails() == valid || r.HTTP.Certificate != "a certificate for *.example.com" ||
			(r.Fault == explain.FaultCertificate) == valid {
			t.Errorf("%s: %+v, %v", host, r, err)
		}
	}
}

func TestAGatewayWithoutAnAddressIsBrokenAlsoThroughTheAPI(t *testing.T) {
	w := world(t, fmt.Appendf(slices.Clone(common), `---
{%s, kind: GatewayClass, metadata: {name: minato}, spec: {controllerName: minato.io/gateway}}
---
{%[1]s, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: minato, listeners: [{name: l, port: 5432, protocol: TCP}]},
  status: {conditions: [{type: Accepted, status: "True"}, {type: Programmed, status: "False", reason: AddressNotUsable}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {type: LoadBalancer, ports: [{port: 5432}]}}
`, "apiVersion: gateway.networking.k8s.io/v1", model.GatewayService(model.ObjectName{Name: "edge"}).Name))
	w.APIOnly = true

	findings := slices.DeleteFunc(check.Run(w, "").Findings, func(f check.Entry) bool { return f.Kind != "Gateway" })
	if len(findings) == 0 || findings[0].Code != model.AddressMissing || findings[0].Severity != check.Broken {
		t.Errorf("%+v", findings)
	}
}
