{{- include "minato.defaults" . -}}
{{- if and (ne (toString .Values.uninstallGuard) "false") (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) -}}
# Before Helm uninstalls anything, it creates and deletes this ConfigMap. Argo CD only creates it. The policy refuses
# that while it has a binding, which a switch creates and a revert deletes. Applied plainly, the ConfigMap does nothing.
apiVersion: v1
kind: ConfigMap
metadata:
  name: minato-uninstall
  namespace: kube-system
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: minato-uninstall}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [configmaps], resourceNames: [minato-uninstall], operations: [CREATE, DELETE], scope: "*"}
  validations:
  - expression: >-
      request.operation == 'CREATE' && !request.userInfo.username.contains('argocd') &&
      !object.metadata.?annotations[?'argocd.argoproj.io/tracking-id'].hasValue()
    message: >-
      only minato provides the component that this binding names, so uninstalling it would cause an outage. Roll back first
      with `minato migrate cluster --revert COMPONENT`. To uninstall anyway, use --no-hooks or delete the binding. To keep minato, run
      `helm rollback {{ .Release.Name }} REVISION -n {{ .Release.Namespace }}` with its newest revision
---
{{ include "minato.inUse" (dict "name" "minato-in-use" "label" "minato.io/in-use"
  "why" "minato has taken this object over and needs it") }}
{{- /* Older releases have switched without a binding, and a new cluster needs no switch. */}}
{{- $own := include "minato.ownJobs" . }}
{{- range list "proxy" "dns" }}
{{- if or (contains . $own) (and (include "minato.switched" (dict "job" .)) (not (and (eq . "dns") $.Values.dns.serve))) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: minato-serves-{{ . }}.chart}
spec: {policyName: minato-uninstall, validationActions: [Deny]}
{{- end }}
{{- end }}
{{- end }}
