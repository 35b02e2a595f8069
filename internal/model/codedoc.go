package model

// UnreadKinds is a bit set of object kinds that a check may not have read, such as those of an unrendered chart. An
// object of such a kind could make a Finding a false alarm.
type UnreadKinds uint8

// The kinds of objects that may be unread. Each comment says which objects of the kind are relevant to a Finding.
const (
	UnreadServices    UnreadKinds = 1 << iota // the Service in Finding.Cause
	UnreadBackends                            // the pods and EndpointSlices of the Service in Finding.Cause
	UnreadPolicies                            // the policies in the namespace of Finding.Cause
	UnreadClients                             // the pods in the namespace of Finding.Cause
	UnreadRoutes                              // the Ingresses and routes for the host in Finding.Cause
	UnreadMiddlewares                         // the Traefik Middleware in Finding.Cause
)

// CodeDoc describes one Code.
type CodeDoc struct {
	Code Code
	// DependsOnUnread lists the kinds of objects that could make the finding a false alarm, if some of them were not read.
	DependsOnUnread UnreadKinds
	Meaning         string
}

// CodeGroup is one section of the reference documentation for findings.
type CodeGroup struct {
	Title string
	Codes []CodeDoc
}

// Doc returns the description of the code. For an unknown code, such as one from a later release, the description is
// just its name.
func (c Code) Doc() CodeDoc {
	for _, group := range CodeTable() {
		for _, doc := range group.Codes {
			if doc.Code == c {
				return doc
			}
		}
	}
	return CodeDoc{Code: c, Meaning: string(c)}
}

// CodeTable returns the descriptions of all codes, grouped by topic.
func CodeTable() []CodeGroup {
	return []CodeGroup{
		{"Settings", []CodeDoc{
			{ValueInvalid, 0, "a field, annotation, ConfigMap key or flag has an invalid value"},
			{SettingIgnored, 0, "a valid setting has no effect"},
			{SnippetForbidden, 0, "ingress-nginx would reject a snippet that minato accepts"},
			{ForeignAnnotation, 0, "an annotation is meant for another load balancer"},
			{ConfigMapUnusable, 0, "a ConfigMap is missing, or cannot be read"},
			{SecretUnusable, 0, "a Secret with passwords, a CA or a certificate is unusable"},
		}},
		{"Services", []CodeDoc{
			{SliceUnused, 0, "the endpoints of an EndpointSlice get no traffic"},
			{NoEndpoints, UnreadBackends, "a Service or one of its ports has no ready endpoint"},
			{PortUndeclared, UnreadBackends, "no container declares the targetPort"},
			{PortClosed, UnreadBackends, "no process seems to listen on the targetPort"},
			{PortUnprobed, UnreadBackends, "the pods' kubelet probes use a port other than the targetPort"},
			{ProbePortMissing, 0, "a readiness probe uses a port that the pod does not declare"},
			{LoopbackOnly, 0, "a server behind a Service is configured to listen at 127.0.0.1"},
			{LocalhostUnserved, 0, "a setting names a port of localhost that no container of the pod declares"},
			{ServiceNameMissing, 0, "the serviceName of a StatefulSet is missing, or names no Service"},
			{AliasBroken, UnreadServices, "the externalName does not resolve"},
			{AddressConflict, 0, "an IP and port of the Service are already in use"},
			{AddressMissing, 0, "a Service or a Gateway has no LoadBalancer IP"},
			{AddressUnreachable, 0, "external clients cannot reach the LoadBalancer IP"},
			{PortMissing, 0, "the Service does not have the port that the client connects to"},
			{NoLocalEndpoint, 0, "the traffic policy is Local, and the node has no endpoint"},
			{EndpointUnreachable, 0, "the address of an endpoint leads to no pod or machine"},
			{SelectorTooWide, 0, "the selector also matches the pods of another workload"},
			{AddressUnused, 0, "no Service, pod or node answers at the address"},
			{AddressInternal, 0, "only pods and nodes can reach the address"},
			{SourceDenied, 0, "the source ranges or the allowlist do not include the client"},
		}},
		{"DNS names", []CodeDoc{
			{NameMissing, UnreadServices, "no Service has the name"},
			{NameMistaken, UnreadServices, "the name does not resolve, but a similar Service or pod exists"},
			{NameOutside, 0, "a name outside the cluster has no address, or an unexpected one"},
			{NameOverridden, UnreadServices, "a rule in the Corefile decides about the name"},
			{DNSUnused, 0, "the name exists only in the cluster's DNS, which the client does not use"},
			{DNSUnavailable, 0, "the cluster's DNS or its upstream servers do not answer"},
		}},
		{"Nodes and the network", []CodeDoc{
			{NodeUnavailable, 0, "a node on the path, or its proxy, does not work"},
			{KernelDiffers, 0, "the rules in a node's kernel differ from the expected ones"},
			{HostBlocks, 0, "the host's firewall or routes block the connection"},
			{HTTPProxyUsed, 0, "the client's http_proxy sends a request for the cluster elsewhere"},
			{ProbeFailed, 0, "the real connection of `--probe` failed, or got no answer"},
		}},
		{"Ingresses, Gateways and routes", []CodeDoc{
			{ClassUnserved, 0, "no controller serves the object"},
			{AddressShared, 0, "several classes share one IP address"},
			{Closed, 0, "requests fail closed: minato cannot enforce a security setting"},
			{ProtectionWeak, 0, "some clients can bypass an allowlist, a login or mTLS"},
			{AuthUnreachable, 0, "the external authentication service has no ready endpoint"},
			{CertificateMissing, 0, "the Secret of a host has no usable certificate"},
			{CertificateUnused, 0, "clients get a different certificate from the configured one"},
			{HostTaken, 0, "two namespaces or Ingresses claim the same host"},
			{PathTaken, 0, "a conflicting rule gets the traffic instead"},
			{PathHidden, 0, "a regular expression takes the requests of a protected path"},
			{CanaryUnused, 0, "a canary gets no requests"},
			{BackendMissing, UnreadServices, "the Service of a backend does not exist"},
			{BackendPortMissing, 0, "the Service of a backend does not have the port"},
			{BackendNotPermitted, 0, "no ReferenceGrant allows the backend"},
			{BackendInvalid, 0, "the backend cannot be used for another reason"},
			{BackendNotReady, 0, "the Service of a backend has no ready endpoint"},
			{BackendProtocol, 0, "the client or the proxy sends plain HTTP to a TLS port, or the reverse"},
			{PathLiteral, 0, "a path looks like a pattern, but is matched literally"},
			{CertificateExpired, 0, "the certificate of a host has expired"},
			{ListenerInvalid, 0, "a listener or a ListenerSet is invalid, and serves no traffic"},
			{RouteDetached, 0, "a route is not attached to any listener"},
			{RuleInvalid, 0, "a rule of a route cannot be applied"},
			{PolicyInvalid, 0, "a BackendTLSPolicy is not accepted"},
			{RouteMissing, UnreadRoutes, "no Ingress or route has a rule for the request"},
			{ListenerMissing, 0, "the Gateway has no listener for the port or the host"},
			{RedirectLoop, 0, "the redirects do not end"},
			{BackendFailing, 0, "a proxy reports that a backend has failed"},
			{CertificateInvalid, 0, "clients reject the certificate for another reason"},
			{MiddlewareMissing, UnreadMiddlewares, "a Middleware of a Traefik route does not exist"},
		}},
		{"NetworkPolicies", []CodeDoc{
			{PolicyBlocks, UnreadPolicies, "NetworkPolicies block the client, all clients, or the proxy"},
			{PolicyBlocksDNS, UnreadPolicies, "NetworkPolicies block DNS"},
			{PolicyBlocksWebhook, UnreadPolicies, "the API server is blocked from an admission webhook"},
			{PolicyBlocksOutside, UnreadPolicies, "the pods of an exposed port deny external clients"},
			{PolicyPeerMissing, UnreadPolicies | UnreadClients, "the rules for a port select only pods that do not exist"},
			{NamespaceLabelMissing, 0, "a rule selects a namespace by a label that is not set"},
			{PolicyMismatch, UnreadPolicies, "a policy would allow the connection, but has a wrong port, label or name"},
			{PolicySelectsNothing, UnreadClients, "a selector matches no pod, but nearly matches one"},
		}},
		{"Prometheus monitors", []CodeDoc{
			{MonitorPortMissing, 0, "the Services or pods that a monitor selects do not have its port"},
			{MonitorSelectsNothing, 0, "a monitor selects no Service or pod, but nearly matches one"},
		}},
		{"Manifests", []CodeDoc{
			{ManifestInvalid, 0, "a file cannot be read or rendered, or the API would reject an object"},
			{ChartFails, 0, "Helm cannot render a chart with the values of its release"},
			{VariableUndefined, 0, "no source of Flux's postBuild defines a variable"},
			{NotDeployed, 0, "Argo CD excludes objects of this kind by default"},
		}},
		{"Changes, with --base", []CodeDoc{
			{ProtectionLost, 0, "a URL or a Service has lost an allowlist, a login, a limit or TLS"},
			{NoLongerChecked, 0, "a call or a Service worked, and the files no longer show whether it does"},
			{ExposureAdded, 0, "more clients outside the cluster can reach a URL or a Service"},
			{ExposureRemoved, 0, "a URL or a Service is no longer reachable from outside"},
			{ReachabilityChanged, 0, "policies now block or allow connections from workloads to a Service"},
		}},
		{"Parts of a connection that `explain` has not checked", []CodeDoc{
			{Unchecked, 0, "anything that only a real connection would show"},
			{UncheckedPath, 0, "whether the backend serves the path with its prefix"},
			{UncheckedObject, 0, "an object that was not read, or the class or access control of an Ingress"},
			{UncheckedPolicy, 0, "policies that were not read or not evaluated"},
			{UncheckedDetour, 0, "a service mesh or an HTTP proxy, which may intercept the connection"},
		}},
	}
}
