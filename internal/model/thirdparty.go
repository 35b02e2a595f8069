package model

import "slices"

// ThirdPartyPolicyKind is a security policy resource of another Gateway API implementation, such as Envoy Gateway's
// SecurityPolicy.
type ThirdPartyPolicyKind struct {
	Group, Name, Resource string
	Versions              []string // newest first
	RestrictingFields     string   // the spec fields that restrict access, space-separated; empty means any
}

// IstioGroup is the API group of Istio's security policies.
const IstioGroup = "security.istio.io"

// KongPluginsAnnotation attaches Kong plugins to a Service. Such plugins may restrict access.
const KongPluginsAnnotation = "konghq.com/plugins"

// ThirdPartyKinds returns the security policies that minato detects but cannot enforce. The objects that such a policy
// targets fail closed. The proxies need RBAC permission to read these kinds.
func ThirdPartyKinds() []ThirdPartyPolicyKind { return slices.Clip(thirdPartyKinds) }

var (
	alphaVersions   = []string{"v1alpha1"}
	thirdPartyKinds = []ThirdPartyPolicyKind{
		{"gateway.envoyproxy.io", "SecurityPolicy", "securitypolicies", alphaVersions,
			"apiKeyAuth authorization basicAuth extAuth jwt oidc"},
		{"gateway.envoyproxy.io", "ClientTrafficPolicy", "clienttrafficpolicies", alphaVersions, "tls.clientValidation"},
		{"gateway.kgateway.dev", "TrafficPolicy", "trafficpolicies", alphaVersions,
			"acl apiKeyAuth basicAuth extAuth jwt jwtAuth oauth2 rbac"},
		{"gateway.kgateway.dev", "ListenerPolicy", "listenerpolicies", alphaVersions, "default.clientCertificateValidation"},
		{"agentgateway.dev", "AgentgatewayPolicy", "agentgatewaypolicies", alphaVersions,
			"backend.extAuth backend.mcp.authentication backend.mcp.authorization frontend.networkAuthorization " +
				"traffic.apiKeyAuthentication traffic.authorization traffic.basicAuthentication traffic.extAuth " +
				"traffic.jwtAuthentication"},
		{IstioGroup, "AuthorizationPolicy", "authorizationpolicies", []string{"v1", "v1beta1"}, ""},
		{IstioGroup, "RequestAuthentication", "requestauthentications", []string{"v1", "v1beta1"}, "jwtRules"},
		{"kuadrant.io", "AuthPolicy", "authpolicies", []string{"v1", "v1beta3", "v1beta2"}, ""},
		{"extensions.kuadrant.io", "OIDCPolicy", "oidcpolicies", alphaVersions, ""},
		{"networking.gke.io", "GCPAuthzPolicy", "gcpauthzpolicies", []string{"v1"}, ""},
		{"networking.gke.io", "GCPBackendPolicy", "gcpbackendpolicies", []string{"v1"},
			"default.iap.enabled default.securityPolicy"},
		{"gateway.solo.io", "RouteOption", "routeoptions", []string{"v1"},
			"options.extauth options.jwtProvidersStaged options.rbac"},
		{"gateway.solo.io", "VirtualHostOption", "virtualhostoptions", []string{"v1"},
			"options.extauth options.jwt options.jwtStaged options.rbac"},
		{"gateway.nginx.org", "SnippetsPolicy", "snippetspolicies", alphaVersions, "snippets"},
		{"microgateway.airlock.com", "AccessControlPolicy", "accesscontrolpolicies", alphaVersions, ""},
		{"application-networking.k8s.aws", "IAMAuthPolicy", "iamauthpolicies", alphaVersions, ""},
	}
)
