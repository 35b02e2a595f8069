# Each kind of Service, in front of two pods that answer with their names.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app}
spec:
  replicas: 2
  serviceName: headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: app}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  template:
    metadata: {labels: {app: app}}
    spec:
      containers:
      - name: app
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, 'hostname >/data/index.html; trap "sleep 3; echo saved >/data/saved; exit" TERM;
          httpd -f -h /data & wait']
        volumeMounts: [{name: data, mountPath: /data}]
        resources: {limits: {memory: 64Mi}}
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: plain}, spec: {selector: {app: app}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: headless}, spec: {clusterIP: None, selector: {app: app}}}
- {apiVersion: v1, kind: Service, metadata: {name: alias},
  spec: {type: ExternalName, externalName: plain.default.svc.cluster.local}}
- {apiVersion: v1, kind: Service, metadata: {name: external},
  spec: {externalIPs: [172.30.0.11], selector: {app: app}, ports: [{port: 8000, targetPort: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: router}, spec: {ports: [{port: 80}]}}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
  metadata: {name: router, labels: {kubernetes.io/service-name: router}}, endpoints: [{addresses: [192.168.3.1]}]}
- {apiVersion: v1, kind: Service, metadata: {name: nodeport},
  spec: {type: NodePort, selector: {app: app}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: local}, spec: {type: NodePort, externalTrafficPolicy: Local,
  selector: {statefulset.kubernetes.io/pod-name: app-1}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: balanced},
  spec: {type: LoadBalancer, selector: {app: app}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: sticky},
  spec: {type: LoadBalancer, sessionAffinity: ClientIP, selector: {app: app}, ports: [{port: 80}]}}
- {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app}, spec: {ingressClassName: minato,
  rules: [{host: app.localhost,
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]}}
- {apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: front},
  spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
- {apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
  spec: {parentRefs: [{name: front}], rules: [{backendRefs: [{name: plain, port: 80}]}]}}
