# Written by `make manifests` from the chart.
# The account writes Services and EndpointSlices in all namespaces. This policy limits it to those of Gateways.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: minato-agent-gateways}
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
    expression: request.userInfo.username == 'system:serviceaccount:kube-system:minato-agent'
  - name: not-a-moved-address # `minato migrate cluster` makes these EndpointSlices, and the proxies keep them current
    expression: >-
      !(request.resource.resource == 'endpointslices' && request.operation == 'UPDATE' &&
        oldObject.metadata.?labels[?'endpointslice.kubernetes.io/managed-by'].orValue('') == 'minato-agent' &&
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
      variables.after.metadata.name == 'minato' && variables.after.spec.controllerName == 'minato.io/gateway' &&
      (variables.before == null || variables.after.spec == variables.before.spec)
  - message: minato may write only the status of its own controller's GatewayClasses
    expression: "!variables.status || variables.after.spec.controllerName == 'minato.io/gateway'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: minato-agent-gateways}
spec: {policyName: minato-agent-gateways, validationActions: [Deny]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: minato-agent-gateways}
rules:
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses, gateways, listenersets, backendtlspolicies, httproutes, grpcroutes, tlsroutes, tcproutes, udproutes]
  verbs: [get, list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [referencegrants]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources:
  - gatewayclasses/status
  - gateways/status
  - listenersets/status
  - backendtlspolicies/status
  - httproutes/status
  - grpcroutes/status
  - tlsroutes/status
  - tcproutes/status
  - udproutes/status
  verbs: [patch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses] # its finalizer
  resourceNames: ["minato"]
  verbs: [patch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses] # the leader creates the class, because the CRDs may be installed later
  verbs: [create]
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions] # tells when they are installed
  resourceNames:
  - gatewayclasses.gateway.networking.k8s.io
  - gateways.gateway.networking.k8s.io
  - listenersets.gateway.networking.k8s.io
  - backendtlspolicies.gateway.networking.k8s.io
  - httproutes.gateway.networking.k8s.io
  - grpcroutes.gateway.networking.k8s.io
  - tlsroutes.gateway.networking.k8s.io
  - tcproutes.gateway.networking.k8s.io
  - udproutes.gateway.networking.k8s.io
  - referencegrants.gateway.networking.k8s.io
  - agentgatewaypolicies.agentgateway.dev
  - iamauthpolicies.application-networking.k8s.aws
  - oidcpolicies.extensions.kuadrant.io
  - securitypolicies.gateway.envoyproxy.io
  - clienttrafficpolicies.gateway.envoyproxy.io
  - backendtrafficpolicies.gateway.envoyproxy.io
  - envoyextensionpolicies.gateway.envoyproxy.io
  - trafficpolicies.gateway.kgateway.dev
  - listenerpolicies.gateway.kgateway.dev
  - snippetspolicies.gateway.nginx.org
  - clientsettingspolicies.gateway.nginx.org
  - ratelimitpolicies.gateway.nginx.org
  - routeoptions.gateway.solo.io
  - virtualhostoptions.gateway.solo.io
  - authpolicies.kuadrant.io
  - accesscontrolpolicies.microgateway.airlock.com
  - gcpauthzpolicies.networking.gke.io
  - gcpbackendpolicies.networking.gke.io
  - authorizationpolicies.security.istio.io
  - requestauthentications.security.istio.io
  verbs: [watch]
# minato cannot enforce these policies, so it closes what they protect.
- {apiGroups: [agentgateway.dev], resources: [agentgatewaypolicies], verbs: [list, watch]}
- {apiGroups: [application-networking.k8s.aws], resources: [iamauthpolicies], verbs: [list, watch]}
- {apiGroups: [extensions.kuadrant.io], resources: [oidcpolicies], verbs: [list, watch]}
- {apiGroups: [gateway.envoyproxy.io], resources: [securitypolicies, clienttrafficpolicies, backendtrafficpolicies, envoyextensionpolicies], verbs: [list, watch]}
- {apiGroups: [gateway.kgateway.dev], resources: [trafficpolicies, listenerpolicies], verbs: [list, watch]}
- {apiGroups: [gateway.nginx.org], resources: [snippetspolicies, clientsettingspolicies, ratelimitpolicies], verbs: [list, watch]}
- {apiGroups: [gateway.solo.io], resources: [routeoptions, virtualhostoptions], verbs: [list, watch]}
- {apiGroups: [kuadrant.io], resources: [authpolicies], verbs: [list, watch]}
- {apiGroups: [microgateway.airlock.com], resources: [accesscontrolpolicies], verbs: [list, watch]}
- {apiGroups: [networking.gke.io], resources: [gcpauthzpolicies, gcpbackendpolicies], verbs: [list, watch]}
- {apiGroups: [security.istio.io], resources: [authorizationpolicies, requestauthentications], verbs: [list, watch]}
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: minato-agent-gateways
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: minato-agent-gateways}
subjects: [{kind: ServiceAccount, name: minato-agent, namespace: kube-system}]
