# An Ingress cannot get further hosts after its creation. So nobody can take the host of another namespace with an
# Ingress that is older: see "Shared clusters" in docs/reference/ingress.md.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ingress-hosts
spec:
  matchConstraints:
    resourceRules:
    - apiGroups: [networking.k8s.io]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [ingresses]
  validations:
  - expression: >-
      !has(object.spec.rules) || object.spec.rules.all(r, !has(r.host) ||
      has(oldObject.spec.rules) && oldObject.spec.rules.exists(o, has(o.host) && o.host == r.host))
    message: create another Ingress for a new host; an Ingress keeps the hosts that it was created with
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ingress-hosts
spec:
  policyName: ingress-hosts
  validationActions: [Deny]
