{{/* The policy .name, which refuses to delete objects with the label .label. .why begins its message. */}}
{{- define "minato.inUse" -}}
# `minato migrate cluster --switch` sets the label, and `--revert` removes it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: {{ .name }}}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {matchExpressions: [{key: {{ .label }}, operator: Exists}]}
    resourceRules:
    - apiGroups: ["", apps, networking.k8s.io, apiextensions.k8s.io]
      apiVersions: ["*"]
      resources: [services, configmaps, namespaces, serviceaccounts, deployments, ingressclasses, customresourcedefinitions]
      operations: [DELETE]
      scope: "*"
  validations:
  - expression: "false"
    message: {{ .why }}; to delete it anyway, remove its label {{ .label }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: {{ .name }}}
spec: {policyName: {{ .name }}, validationActions: [Deny]}
{{- end -}}
