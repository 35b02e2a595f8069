# An imitation of ingress-nginx, whose image cannot be built offline: Debian's nginx with a fixed configuration, under
# the names, labels, flags and ports of upstream's chart. Tests replace the words in capitals.
apiVersion: v1
kind: ServiceAccount
metadata: {name: RELEASE, namespace: ingress-nginx}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: RELEASE}
rules:
- {apiGroups: [""], resources: [pods], verbs: [list]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: RELEASE}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: RELEASE}
subjects: [{kind: ServiceAccount, name: RELEASE, namespace: ingress-nginx}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: CLASS}
spec: {controller: k8s.io/RELEASE}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: CLASS}
spec:
  ingressClassName: CLASS
  rules:
  - host: CLASS.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: RELEASE-controller, namespace: ingress-nginx}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: RELEASE-tcp, namespace: ingress-nginx}
data: {"22": "default/web:80"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: RELEASE-imitation, namespace: ingress-nginx}
data:
  nginx.conf: |
    user nginx;
    events {}
    http {
        access_log off;
        add_header X-Imitation yes always;
        ssl_certificate /certificate/tls.crt;
        ssl_certificate_key /certificate/tls.key;
        server { listen 80 default_server; listen 443 ssl default_server; return 404; }
        server { listen 80; listen 443 ssl; server_name CLASS.test; location / { proxy_pass http://10.96.0.80; } }
        server { listen 22; location / { proxy_pass http://10.96.0.80; } } # the image has no module for streams
        server { listen 10254; return 200; }
    }
  # Like ingress-nginx, the last pod removes the address from its Ingress, and nginx stops listening at once.
  wait-shutdown: |
    account=/var/run/secrets/kubernetes.io/serviceaccount
    api() {
      curl -sf --cacert $account/ca.crt -H "Authorization: Bearer $(<$account/token)" "https://$KUBERNETES_SERVICE_HOST$@"
    }
    pods=$(api "/api/v1/namespaces/ingress-nginx/pods?labelSelector=app.kubernetes.io/instance=RELEASE")
    [[ $pods == *'"phase"'*'"phase"'* ]] || api /apis/networking.k8s.io/v1/namespaces/default/ingresses/CLASS/status \
      -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{"status":{"loadBalancer":{"ingress":[]}}}'
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: RELEASE-controller, namespace: ingress-nginx}
spec:
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: ingress-nginx
      app.kubernetes.io/instance: RELEASE
      app.kubernetes.io/component: controller
  template:
    metadata: {labels: *labels}
    spec:
      serviceAccountName: RELEASE
      nodeSelector: {kubernetes.io/hostname: node1}
      terminationGracePeriodSeconds: 300
      containers:
      - name: controller
        image: registry.k8s.io/nginx-slim:0.24
        command: [sh, -c, 'exec nginx -c /imitation/nginx.conf -g "daemon off;"']
        args:
        - /nginx-ingress-controller
        - --publish-service=$(POD_NAMESPACE)/RELEASE-controller
        - --controller-class=k8s.io/RELEASE
        - --ingress-class=CLASS
        - --configmap=$(POD_NAMESPACE)/RELEASE-controller
        - --tcp-services-configmap=$(POD_NAMESPACE)/RELEASE-tcp
        - --validating-webhook=:8443
        ports:
        - {name: http, containerPort: 80}
        - {name: https, containerPort: 443}
        - {name: webhook, containerPort: 8443}
        - {name: 22-tcp, containerPort: 22}
        readinessProbe: {httpGet: {path: /healthz, port: 10254}, periodSeconds: 2, timeoutSeconds: 5}
        lifecycle: {preStop: {exec: {command: [/bin/bash, /imitation/wait-shutdown]}}}
        volumeMounts: [{name: imitation, mountPath: /imitation}, {name: certificate, mountPath: /certificate}]
      volumes:
      - {name: imitation, configMap: {name: RELEASE-imitation}}
      - {name: certificate, secret: {secretName: imitation}}
---
apiVersion: v1
kind: Service
metadata:
  name: RELEASE-controller
  namespace: ingress-nginx
  annotations: {metallb.io/loadBalancerIPs: ADDRESS}
spec:
  type: LoadBalancer
  externalTrafficPolicy: POLICY
  loadBalancerSourceRanges: [172.30.0.9/32]
  selector:
    app.kubernetes.io/name: ingress-nginx
    app.kubernetes.io/instance: RELEASE
    app.kubernetes.io/component: controller
  ports:
  - {name: http, port: 80, targetPort: http, appProtocol: http}
  - {name: https, port: 443, targetPort: https, appProtocol: https}
  - {name: 22-tcp, port: 22, targetPort: 22-tcp}
---
apiVersion: v1
kind: Service
metadata: {name: RELEASE-controller-admission, namespace: ingress-nginx}
spec:
  selector:
    app.kubernetes.io/name: ingress-nginx
    app.kubernetes.io/instance: RELEASE
    app.kubernetes.io/component: controller
  ports: [{name: https-webhook, port: 443, targetPort: webhook}]
---
# The imitation never answers it, so the API takes new Ingresses only while the switch has lifted it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: RELEASE-admission}
webhooks:
- name: validate.nginx.ingress.kubernetes.io
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Fail
  clientConfig: {service: {name: RELEASE-controller-admission, namespace: ingress-nginx, path: /networking/v1/ingresses}}
  rules: [{apiGroups: [networking.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [ingresses]}]
  objectSelector: {matchLabels: {validated: "yes"}}
