package manifest_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestTheAPIRejectsWrongAddressesAndMisplacedFields(t *testing.T) {
	const net = "networking.k8s.io/v1"
	for frame, fields := range map[string]map[string]string{ // the field with the fault, or "" for none
		object("v1", "Service", "x", "spec: {ports: [{port: 80}], %s}"): {
			"type: LoadBalancer, loadBalancerSourceRanges: [' 10.0.0.0/8']":   "",
			"type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.1]":        "spec.loadBalancerSourceRanges[0]",
			"type: NodePort, loadBalancerSourceRanges: [10.0.0.0/8]":          "spec.loadBalancerSourceRanges",
			"loadBalancerClass: example.org/a":                                "spec.loadBalancerClass",
			"allocateLoadBalancerNodePorts: false":                            "spec.allocateLoadBalancerNodePorts",
			"type: LoadBalancer, healthCheckNodePort: 30001":                  "spec.healthCheckNodePort",
			"ipFamilyPolicy: DualStack":                                       "spec.ipFamilyPolicy",
			"type: ExternalName, externalName: a.example, ipFamilies: [IPv4]": "spec.ipFamilies",
			"externalIPs: [127.0.0.1]":                                        "spec.externalIPs[0]",
		},
		object("v1", "Service", "x", "spec: {type: NodePort, ports: [{name: a, port: 1, nodePort: 30001}, {%s}]}"): {
			"name: b, port: 2, nodePort: 30001":                "spec.ports[1].nodePort",
			"name: b, port: 1, nodePort: 30001, protocol: UDP": "",
		},
		object("v1", "Endpoints", "x", "subsets: [{%s}]"): {
			"addresses: [{ip: 10.0.0.1}], ports: [{port: 1}]":                     "",
			"addresses: [{ip: 127.0.0.1}]":                                        "subsets[0].addresses[0].ip",
			"notReadyAddresses: [{ip: db.example}]":                               "subsets[0].notReadyAddresses[0].ip",
			"ports: [{port: 1}]":                                                  "subsets[0].addresses",
			"addresses: [{ip: 10.0.0.1}], ports: [{port: 1, name: a}, {port: 2}]": "subsets[0].ports[1].name",
		},
		object("discovery.k8s.io/v1", "EndpointSlice", "x", "addressType: IPv4\n%s"): {
			"endpoints: [{addresses: [10.0.0.1]}]":   "",
			"endpoints: [{addresses: [db.example]}]": "endpoints[0].addresses[0]",
			"endpoints: [{addresses: ['fd00::1']}]":  "endpoints[0].addresses[0]",
			"ports: [{port: 1}, {port: 2}]":          "ports[1].name",
			"ports: [{port: 1, protocol: tcp}]":      "ports[0].protocol",
		},
		object("v1", "Pod", "x", "spec: {containers: [{}], dnsPolicy: None, %s}"): {
			"dnsConfig: {nameservers: [10.0.0.1]}": "",
			"":                                     "spec.dnsConfig.nameservers",
		},
		object(net, "Ingress", "x, annotations: {kubernetes.io/ingress.class: a}", "spec: {%s}"): {
			"rules: [{host: a.example}], ingressClassName: a": "",
			"rules: [{host: a.example}], ingressClassName: b": "metadata.annotations[kubernetes.io/ingress.class]",
			"rules: [{host: 10.0.0.1}]":                       "spec.rules[0].host",
		},
		object(net, "Ingress", "x", "spec: {rules: [{http: {paths: [{backend: {resource: {kind: A, name: a}}, %s}]}}]}"): {
			"pathType: Prefix, path: /.well-known":        "",
			"pathType: ImplementationSpecific, path: //a": "",
			"pathType: Prefix, path: //a":                 "spec.rules[0].http.paths[0].path",
			"pathType: Exact, path: /a/..":                "spec.rules[0].http.paths[0].path",
		},
		object(net, "NetworkPolicy", "x", "spec: {egress: [{to: [{ipBlock: {%s}}]}]}"): {
			"cidr: 10.0.0.0/8, except: [10.1.0.0/16]":    "",
			"cidr: 10.0.0.0/8, except: [192.168.0.0/16]": "spec.egress[0].to[0].ipBlock.except[0]",
			"cidr: 10.0.0.0/8, except: [10.0.0.0/8]":     "spec.egress[0].to[0].ipBlock.except[0]",
			"cidr: 10.0.0.1/8":                           "",
		},
	} {
		for filling, want := range fields {
			var got []string
			s := read(t, fmt.Sprintf(frame, filling))
			for _, p := range s.Problems {
				if got = append(got, p.Field); p.Warning {
					t.Errorf("%s: %s is only a warning", filling, p)
				}
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s: the problems are %q, want the field %q", filling, s.Problems, want)
			}
		}
	}
}

func TestANodePortOutsideTheUsualRangeIsAWarning(t *testing.T) {
	for port, want := range map[int]int{29999: 1, 30000: 0, 32767: 0, 32768: 1} {
		s := read(t, object("v1", "Service", "a",
			fmt.Sprintf("spec: {type: NodePort, ports: [{port: 1, nodePort: %d}]}", port)))
		if len(s.Problems) != want || want > 0 && !s.Problems[0].Warning || services(s) != "a:1" {
			t.Errorf("nodePort %d gives %q and %+v", port, services(s), s.Problems)
		}
	}
}
