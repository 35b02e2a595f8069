package model

import "slices"

// ThirdPartyPolicyKind is a policy resource of another Gateway API implementation that protects its targets, such as
// Envoy Gateway's SecurityPolicy.
type ThirdPartyPolicyKind struct {
	Group, Name, Resource string
	Versions              []string // newest first
	// RestrictingFields and LimitingFields list the spec fields that restrict access, and those that limit rates or sizes.
	// They are space-separated. If both are empty, every policy of the kind restricts access.
	RestrictingFields, LimitingFields string
}

// IstioGroup is the API group of Istio's security policies.
const IstioGroup = "security.istio.io"

// KongPluginsAnnotation attaches Kong plugins to a Service. Such plugins may restrict access.
const KongPluginsAnnotation = "konghq.com/plugins"

// ThirdPartyKinds returns the policies that minato detects but cannot enforce. The targets of a policy that restricts
// access fail closed, and those of a policy that only sets limits report it. The proxies need RBAC permission to read
// these kinds.
func ThirdPartyKinds() []ThirdPartyPolicyKind { return slices.Clip(thirdPartyKinds) }

var (
	alphaVersions   = []string{"v1alpha1"}
	thirdPartyKinds = []ThirdPartyPolicyKind{
		{"gateway.envoyproxy.io", "SecurityPolicy", "securitypolicies", alphaVersions,
			"apiKeyAuth authorization basicAuth extAuth jwt oidc", ""},
		{"gateway.envoyproxy.io", "ClientTrafficPolicy", "clienttrafficpolicies", alphaVersions,
			"tls.clientValidation", "connection.connectionLimit"},
		{"gateway.envoyproxy.io", "BackendTrafficPolicy", "backendtrafficpolicies", alphaVersions,
			"", "bandwidthLimit rateLimit requestBuffer"},
		{"gateway.envoyproxy.io", "EnvoyExtensionPolicy", "envoyextensionpolicies", alphaVersions,
			"dynamicModule extProc lua wasm", ""},
		{"gateway.kgateway.dev", "TrafficPolicy", "trafficpolicies", alphaVersions,
			"acl apiKeyAuth basicAuth extAuth jwt jwtAuth oauth2 rbac", "buffer rateLimit"},
		{"gateway.kgateway.dev", "ListenerPolicy", "listenerpolicies", alphaVersions,
			"default.clientCertificateValidation", ""},
		{"agentgateway.dev", "AgentgatewayPolicy", "agentgatewaypolicies", alphaVersions,
			"backend.extAuth backend.mcp.authentication backend.mcp.authorization frontend.networkAuthorization " +
				"traffic.apiKeyAuthentication traffic.authorization traffic.basicAuthentication traffic.extAuth " +
				"traffic.jwtAuthentication", "traffic.rateLimit"},
		{IstioGroup, "AuthorizationPolicy", "authorizationpolicies", []string{"v1", "v1beta1"}, "", ""},
		{IstioGroup, "RequestAuthentication", "requestauthentications", []string{"v1", "v1beta1"}, "jwtRules", ""},
		{"kuadrant.io", "AuthPolicy", "authpolicies", []string{"v1", "v1beta3", "v1beta2"}, "", ""},
		{"extensions.kuadrant.io", "OIDCPolicy", "oidcpolicies", alphaVersions, "", ""},
		{"networking.gke.io", "GCPAuthzPolicy", "gcpauthzpolicies", []string{"v1"}, "", ""},
		{"networking.gke.io", "GCPBackendPolicy", "gcpbackendpolicies", []string{"v1"},
			"default.iap.enabled default.securityPolicy", ""},
		{"gateway.solo.io", "RouteOption", "routeoptions", []string{"v1"},
			"options.extauth options.jwtProvidersStaged options.rbac", glooLimits},
		{"gateway.solo.io", "VirtualHostOption", "virtualhostoptions", []string{"v1"},
			"options.extauth options.jwt options.jwtStaged options.rbac", glooLimits},
		{"gateway.nginx.org", "SnippetsPolicy", "snippetspolicies", alphaVersions, "snippets", ""},
		{"gateway.nginx.org", "ClientSettingsPolicy", "clientsettingspolicies", alphaVersions, "", "body.maxSize"},
		{"gateway.nginx.org", "RateLimitPolicy", "ratelimitpolicies", alphaVersions, "", "rateLimit"},
		{"microgateway.airlock.com", "AccessControlPolicy", "accesscontrolpolicies", alphaVersions, "", ""},
		{"application-networking.k8s.aws", "IAMAuthPolicy", "iamauthpolicies", alphaVersions, "", ""},
	}
)

const glooLimits = "options.bufferPerRoute options.rateLimitConfigs options.ratelimit options.ratelimitBasic"
