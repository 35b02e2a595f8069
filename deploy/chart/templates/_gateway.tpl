{{/* "true" if the proxies with the values .values serve Gateways. Their rights need the admission policies of 1.30. */}}
{{- define "minato.gatewayAPI" -}}
{{- if and .values.gatewayAPI (semverCompare ">=1.30.0-0" .root.Capabilities.KubeVersion.Version) }}true{{ end -}}
{{- end -}}

{{/* The rights with which the account .account serves the GatewayClass .class, and the policy that limits them. */}}
{{- define "minato.gatewayRights" -}}
{{- $name := print .account "-gateways" -}}
{{- $routes := list "httproutes" "grpcroutes" "tlsroutes" "tcproutes" "udproutes" -}}
{{- $written := concat (list "gatewayclasses" "gateways" "listenersets" "backendtlspolicies") $routes -}}
{{- $vendors := dict "gateway.envoyproxy.io" (list "securitypolicies" "clienttrafficpolicies" "backendtrafficpolicies" "envoyextensionpolicies")
  "gateway.kgateway.dev" (list "trafficpolicies" "listenerpolicies") "agentgateway.dev" (list "agentgatewaypolicies")
  "security.istio.io" (list "authorizationpolicies" "requestauthentications") "kuadrant.io" (list "authpolicies")
  "networking.gke.io" (list "gcpauthzpolicies" "gcpbackendpolicies") "extensions.kuadrant.io" (list "oidcpolicies")
  "gateway.solo.io" (list "routeoptions" "virtualhostoptions")
  "gateway.nginx.org" (list "snippetspolicies" "clientsettingspolicies" "ratelimitpolicies")
  "microgateway.airlock.com" (list "accesscontrolpolicies") "application-networking.k8s.aws" (list "iamauthpolicies") -}}
# The account writes Services and EndpointSlices in all namespaces. This policy limits it to those of Gateways.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: {{ $name }}}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [services], operations: [CREATE, UPDATE, DELETE], scope: "*"}
    - {apiGroups: [discovery.k8s.io], apiVersions: ["*"], resources: [endpointslices], operations: [CREATE, UPDATE, DELETE], scope: "*"}
    - {apiGroups: [gateway.networking.k8s.io], apiVersions: ["*"], resources: [gatewayclasses, gatewayclasses/status], operations: [CREATE, UPDATE], scope: "*"}
  matchConditions:
  - name: account
    expression: request.userInfo.username == 'system:serviceaccount:{{ .root.Release.Namespace }}:{{ .account }}'
  - name: not-a-moved-address # `minato migrate cluster` makes these EndpointSlices, and the proxies keep them current
    expression: >-
      !(request.resource.resource == 'endpointslices' && request.operation == 'UPDATE' &&
        oldObject.metadata.?labels[?'endpointslice.kubernetes.io/managed-by'].orValue('') == '{{ .account }}' &&
        has(object.metadata.labels) && object.metadata.labels == oldObject.metadata.labels)
  variables:
  - {name: resource, expression: request.resource.resource}
  - {name: status, expression: "request.?subResource.orValue('') == 'status'"}
  - {name: before, expression: dyn(oldObject)}
  - {name: after, expression: dyn(object)}
  - {name: versions, expression: "[variables.before, variables.after].filter(o, o != null)"}
  - name: restored # a backup has brought it back without its owner
    expression: >-
      variables.before != null && variables.before != variables.after &&
      !variables.before.metadata.?ownerReferences.orValue([]).exists(r, r.?controller.orValue(false)) &&
      variables.before.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'minato-gateway'
  validations:
  - message: minato may write only the Services and EndpointSlices that belong to a Gateway
    expression: >-
      variables.resource == 'gatewayclasses' || variables.versions.all(o,
        (o.metadata.?ownerReferences.orValue([]).exists(r,
          r.kind == 'Gateway' && r.apiVersion.startsWith('gateway.networking.k8s.io/') && r.?controller.orValue(false)) ||
          variables.restored && o == variables.before) &&
        (variables.resource == 'services' ? o.metadata.name : o.metadata.?labels[?'kubernetes.io/service-name'].orValue(''))
          .matches('^gateway-.+-[0-9a-f]{8}$') &&
        o.metadata.name.startsWith('gateway-'))
  - message: >-
      the Service of a Gateway is a LoadBalancer or a ClusterIP without a selector, and minato may not change its
      externalIPs
    expression: >-
      variables.resource != 'services' || variables.after == null ||
      variables.after.spec.type in ['LoadBalancer', 'ClusterIP'] && !has(variables.after.spec.selector) &&
      variables.after.spec.?externalIPs.orValue([]) ==
        (variables.before == null ? [] : variables.before.spec.?externalIPs.orValue([]))
  - message: minato may only create its own GatewayClass, and change the finalizers of that one
    expression: >-
      variables.resource != 'gatewayclasses' || variables.status ||
      variables.after.metadata.name == '{{ .class }}' && variables.after.spec.controllerName == 'minato.io/gateway' &&
      (variables.before == null || variables.after.spec == variables.before.spec)
  - message: minato may write only the status of its own controller's GatewayClasses
    expression: "!variables.status || variables.after.spec.controllerName == 'minato.io/gateway'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: {{ $name }}}
spec: {policyName: {{ $name }}, validationActions: [Deny]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ $name }}}
rules:
- apiGroups: [gateway.networking.k8s.io]
  resources: [{{ join ", " $written }}]
  verbs: [get, list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [referencegrants]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources:
  {{- range $written }}
  - {{ . }}/status
  {{- end }}
  verbs: [patch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses] # its finalizer
  resourceNames: [{{ quote .class }}]
  verbs: [patch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses] # the leader creates the class, because the CRDs may be installed later
  verbs: [create]
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions] # tells when they are installed
  resourceNames:
  {{- range append $written "referencegrants" }}
  - {{ . }}.gateway.networking.k8s.io
  {{- end }}
  {{- range $group, $resources := $vendors }}{{ range $resources }}
  - {{ . }}.{{ $group }}
  {{- end }}{{ end }}
  verbs: [watch]
# minato cannot enforce these policies, so it closes what they protect.
{{- range $group, $resources := $vendors }}
- {apiGroups: [{{ $group }}], resources: [{{ join ", " $resources }}], verbs: [list, watch]}
{{- end }}
- apiGroups: [""]
  resources: [namespaces] # listeners select them by their labels
  verbs: [list, watch]
- apiGroups: [""]
  resources: [services] # one in front of each Gateway
  verbs: [get, create, update, delete]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices] # they lead from that Service to the proxies
  verbs: [get, create, update, delete]
---
{{ include "minato.binding" (dict "role" $name "account" .account "in" .root.Release.Namespace) }}
{{- end -}}
